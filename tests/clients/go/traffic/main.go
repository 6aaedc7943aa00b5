// Command traffic sends seeded, honest traffic with etcd's Go client and its default settings. It exits with status 1
// if a request fails, a response is wrong, the server closes a connection, or a lease that is kept alive is lost.
//
// A round plays every scene once, in random order and several at a time. The seed determines the order, the counts and
// the sizes, but not the interleaving.
package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	endpoints = flag.String("endpoints", "http://127.0.0.1:2379", "client URLs of an empty cluster")
	atLeader  = flag.Bool("at-leader", false, "connect only to the leader")
	balanced  = flag.Bool("balanced", false, "give each client all endpoints, of which a minority may be out of service")
	seed      = flag.Uint64("seed", 1, "seed of the first round")
	rounds    = flag.Uint64("rounds", 1, "number of rounds")
	only      = flag.String("scenes", "", "comma-separated scenes to play; default: all")
	volumeMiB = flag.Int("volume", 32, "MiB that one scene writes at most")
	poolMiB   = flag.Int("pool", 16, "MiB of the server's memory for streams, watchers and waiting calls to use at most")
	useAuth   = flag.Bool("auth", false, "enable authentication, and use a user other than root")
	caFile    = flag.String("ca", "", "CA for TLS")
	certFile  = flag.String("cert", "", "client certificate")
	keyFile   = flag.String("key", "", "its key")
)

const (
	scenesAtOnce = 3
	// The largest number of messages at once on a stream, of calls at once, and of bytes in a value.
	messagesMax = 10_000
	callsMax    = 2_000
	valueMax    = 1_400_000
	// Generous, because the test judges outcomes and not speed.
	sceneTimeout = 4 * time.Minute
)

var scenes = map[string]func(*scene){
	"puts":          puts,
	"conflicts":     conflicts,
	"lists":         lists,
	"cancellations": cancellations,
	"reconnects":    reconnects,
	"slow-reader":   slowReader,
	"slow-links":    slowLinks,
	"distant-link":  distantLink,
	"lease-streams": leaseStreams,
	"frozen-reader": frozenReader,
	"watchers":      watchers,
	"fan-out":       fanOut,
	"keepalives":    keepalives,
	"lease-calls":   leaseCalls,
	"locks":         locks,
	"elections":     elections,
	"maintenance":   maintenance,
	"users":         users,
}

// A scene is one burst of traffic, on keys of its own.
type scene struct {
	*clientv3.Client
	ctx      context.Context
	random   *rand.Rand
	prefix   string
	drawn    []int
	reserved int
}

func main() {
	flag.Parse()
	setup := newScene("setup", *seed, 0)
	if *atLeader {
		*endpoints = setup.leaderURL()
	}
	if *useAuth {
		setup.enableAuth()
	}

	// Scenes share these connections, with each other and with the renewals of leases.
	var shared []*clientv3.Client
	var checks []func()
	for number := range 2 {
		holder := newScene(fmt.Sprint("holder", number), *seed, uint64(number))
		holder.Client = holder.connect(link{})
		shared = append(shared, holder.Client)
		checks = append(checks, holder.hold(1000, 30))
	}
	setup.Client = shared[0]

	for round := range *rounds {
		playRound(*seed+round, shared)
		revision := must(setup.Put(setup.ctx, setup.key(0), ""))(setup).Header.Revision
		must(setup.connect(link{root: true}).Compact(setup.ctx, revision))(setup)
	}
	for _, check := range checks {
		check()
	}
	fmt.Println("all served")
}

func playRound(seed uint64, shared []*clientv3.Client) {
	names := slices.Sorted(maps.Keys(scenes))
	order := rand.New(rand.NewPCG(seed, 0)).Perm(len(names))
	spread(len(order), scenesAtOnce, func(position int) {
		name := names[order[position]]
		if *only != "" && !slices.Contains(strings.Split(*only, ","), name) {
			return
		}
		s := newScene(name, seed, uint64(position))
		s.Client = shared[s.random.IntN(len(shared))]
		s.play(scenes[name])
	})
}

func newScene(name string, seed, stream uint64) *scene {
	return &scene{ctx: context.Background(), random: rand.New(rand.NewPCG(seed, stream+1)), prefix: fmt.Sprintf("/%d/%s/", seed, name)}
}

func (s *scene) play(traffic func(*scene)) {
	// Some callers have a deadline, which the server is told, and some have none.
	var cancel context.CancelFunc
	if s.random.IntN(2) == 0 {
		s.ctx, cancel = context.WithTimeout(s.ctx, sceneTimeout)
	} else {
		s.ctx, cancel = context.WithCancel(s.ctx)
	}
	timeout := time.AfterFunc(sceneTimeout, func() { s.expect(false, "not served within %v", sceneTimeout) })
	defer timeout.Stop()

	begun := time.Now()
	traffic(s)
	must(s.Delete(s.ctx, s.prefix, clientv3.WithPrefix()))(s)
	cancel()
	poolInUse.Add(int64(-s.reserved))
	fmt.Println(s.prefix, s.drawn, time.Since(begun).Round(time.Millisecond))
}

var poolInUse atomic.Int64

// reserve keeps the scenes that run together within the documented limit on streams, watchers and waiting calls.
func (s *scene) reserve(bytes int) {
	s.reserved = min(bytes, *poolMiB<<20)
	for poolInUse.Add(int64(s.reserved)) > int64(*poolMiB<<20) {
		poolInUse.Add(int64(-s.reserved))
		time.Sleep(10 * time.Millisecond)
	}
}

// reserveCalls reserves for concurrent calls on one connection, of which the server lets about 500 wait.
func (s *scene) reserveCalls(count, size int) {
	s.reserve(min(count, 500) * (6<<10 + min(size, 32<<10)))
}

// upTo returns the maximum in one case of three, and otherwise a number of any order of magnitude.
func (s *scene) upTo(maximum int) int {
	number := max(1, maximum)
	if s.random.IntN(3) > 0 {
		number = int(math.Pow(float64(number), math.Sqrt(s.random.Float64())))
	}
	s.drawn = append(s.drawn, number)
	return number
}

// countAndSize returns a number of values and their size, within the volume.
func (s *scene) countAndSize(countMax int) (count, size int) {
	size = s.upTo(valueMax)
	return s.upTo(min(countMax, *volumeMiB<<20/size)), size
}

func (s *scene) key(number int) string { return fmt.Sprintf("%s%05d", s.prefix, number) }

// Random bytes, so that the server cannot compress them.
var noise = func() string {
	bytes := make([]byte, valueMax+2*messagesMax)
	rand.NewChaCha8([32]byte{}).Read(bytes)
	return string(bytes)
}()

func value(number, size int) string { return noise[number : number+size] }

func (s *scene) expect(holds bool, format string, arguments ...any) {
	if !holds {
		fmt.Println("FAIL", s.prefix, s.drawn, fmt.Sprintf(format, arguments...))
		os.Exit(1)
	}
}

func (s *scene) check(err error) { s.expect(err == nil, "%v", err) }

// must returns the response of a call, or fails the scene: must(s.Get(…))(s).
func must[T any](response T, err error) func(*scene) T {
	return func(s *scene) T {
		s.expect(err == nil, "%T: %v", response, err)
		return response
	}
}

// spread calls work for each number below count, on so many goroutines.
func spread(count, workers int, work func(number int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for number := int(next.Add(1)) - 1; number < count; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	group.Wait()
}

func atOnce(count int, work func(number int)) { spread(count, count, work) }
