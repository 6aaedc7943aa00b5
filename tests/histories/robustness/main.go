// Robustness runs the traffic and the validation of etcd's robustness tests against a server that takes etcd's flags,
// while it injects faults.
//
//	robustness -server PATH [options] [-- further flags of the server]
//
// It needs root, ip and nft, and moves itself into a new network namespace. With -cluster=witness, bramblectl and
// bramble-witness must be beside the server. It prints one line for each run, and keeps the logs and the history of
// a run that does not pass. It exits with 0 if all runs pass, 1 if one is wrong, and 2 if one has no verdict.
//
// Three options check the driver itself: -tamper, -faults=rollback (which must be wrong), and -wal with etcd.
// See order.go for what replaces etcd's WAL.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

var (
	server       = flag.String("server", "", "path of bramble or etcd")
	clusterNames = flag.String("cluster", "one,three,witness", "clusters to run")
	trafficNames = flag.String("traffic", "etcd,kubernetes", "any of etcd, etcd-put, kubernetes, kubernetes-churn")
	faultNames   = flag.String("faults", "", "faults to inject (default: all that suit the cluster; see faults.go)")
	rounds       = flag.Int("rounds", 1, "runs of each cluster with each traffic")
	duration     = flag.Duration("duration", 30*time.Second, "time after which a run begins no further fault")
	qps          = flag.Int("qps", 200, "limit on requests per second")
	election     = flag.Duration("election", 500*time.Millisecond, "election timeout; faults last a multiple of it")
	tamper       = flag.Bool("tamper", false, "also falsify each history, and require that validation notices")
	compareWAL   = flag.Bool("wal", false, "etcd only: also require that the inferred order equals the WAL")
	saved        = flag.String("judge", "", "only judge this history.json of an earlier run")
	verbose      = flag.Bool("v", false, "also print the errors that clients got")
)

// errNoVerdict marks errors that say nothing about consistency.
var errNoVerdict = errors.New("no verdict")

func noVerdict(err error) error { return fmt.Errorf("%w: %w", errNoVerdict, err) }

func main() {
	flag.Parse()
	if *saved != "" {
		if err := judgeSaved(*saved); err != nil {
			log.Fatal(err)
		}
		return
	}
	if *server == "" {
		flag.Usage()
		os.Exit(2)
	}
	if os.Args[0] != isolatedName {
		os.Exit(runIsolated())
	}

	var passed, wrong, undecided int
	for range *rounds {
		for shape := range strings.SplitSeq(*clusterNames, ",") {
			for load := range strings.SplitSeq(*trafficNames, ",") {
				summary, err := run(shape, load)
				verdict := "pass"
				switch {
				case err == nil:
					passed++
				case errors.Is(err, errNoVerdict):
					undecided++
					verdict = err.Error()
				default:
					wrong++
					verdict = "WRONG: " + err.Error()
				}
				fmt.Printf("%s %s: %s: %s\n", shape, load, summary, verdict)
			}
		}
	}

	fmt.Printf("%d passed, %d wrong, %d without a verdict\n", passed, wrong, undecided)
	if wrong > 0 {
		os.Exit(1)
	}
	if undecided > 0 {
		os.Exit(2)
	}
}

const isolatedName = "driver (isolated)"

// runIsolated repeats this command in a new network namespace, and returns its exit status.
func runIsolated() int {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = isolatedName
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); cmd.ProcessState.ExitCode() < 0 {
		log.Print(err)
		return 2
	}
	return cmd.ProcessState.ExitCode()
}

// run records one history on a new cluster, and judges it.
func run(shape, loadName string) (summary string, err error) {
	load, known := loads[loadName]
	if !known {
		return "", noVerdict(errors.New("unknown traffic"))
	}
	dir, err := os.MkdirTemp("", "robustness-")
	if err != nil {
		return "", noVerdict(err)
	}
	defer func() {
		if err == nil {
			os.RemoveAll(dir)
		} else {
			err = fmt.Errorf("%w (see %s)", err, dir)
		}
	}()

	c := &cluster{dir: dir}
	if err := c.start(shape); err != nil {
		c.close()
		return "", noVerdict(err)
	}
	h, recordErr := record(c, load)
	c.close()

	// A history that ended early can still be wrong, which is the more important result.
	if err = h.judge(); err == nil {
		err = recordErr
	}
	if err == nil && *compareWAL {
		err = h.equalsWAL(c.dataDirs())
	}
	if err == nil && *tamper {
		err = h.rejectsForgeries()
	}
	if err != nil {
		err = errors.Join(err, h.save(dir))
	}
	return h.summary(), err
}
