package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	peerPort = 2380
	patience = time.Minute
)

// A node is a member or the witness. Each has its own loopback address, and its own group ID by which the firewall
// recognizes its packets.
type node struct {
	number  int
	dataDir string
	command []string
	client  *clientv3.Client // unrecorded; nil for the witness
	reader  clientv3.KV      // recorded, and idle between faults
	process *os.Process
	exited  chan struct{}
}

func (n *node) name() string      { return fmt.Sprint("n", n.number) }
func (n *node) host() string      { return fmt.Sprint("127.0.0.", 10+n.number) }
func (n *node) group() uint32     { return uint32(61000 + n.number) }
func (n *node) peerAddr() string  { return fmt.Sprint(n.host(), ":", peerPort) }
func (n *node) peerURL() string   { return "http://" + n.peerAddr() }
func (n *node) clientURL() string { return "http://" + n.host() + ":2379" }

func (n *node) start() error {
	output, err := os.OpenFile(n.dataDir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	cmd := exec.Command(n.command[0], n.command[1:]...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: n.group()}, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	n.process, n.exited = cmd.Process, exited
	go func() {
		cmd.Wait()
		close(exited)
	}()
	return nil
}

func (n *node) isRunning() bool {
	select {
	case <-n.exited:
		return false
	default:
		return n.process != nil
	}
}

var snapshotInstalled = regexp.MustCompile(`installed a snapshot|applied snapshot`)

// snapshotsInstalled counts the snapshots that the member's log reports.
func (n *node) snapshotsInstalled() int {
	output, _ := os.ReadFile(n.dataDir + ".log")
	return len(snapshotInstalled.FindAll(output, -1))
}

func start(nodes ...*node) (err error) {
	for _, n := range nodes {
		err = errors.Join(err, n.start())
	}
	return err
}

func stop(signal syscall.Signal, nodes ...*node) {
	running := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return !n.isRunning() })
	for _, n := range running {
		n.process.Signal(signal)
	}
	for _, n := range running {
		overdue := time.AfterFunc(patience, func() { n.process.Kill() })
		<-n.exited
		overdue.Stop()
	}
}

type cluster struct {
	dir     string
	members []*node
	nodes   []*node // the members and the witness
}

func (c *cluster) addNode() *node {
	n := &node{number: len(c.nodes) + 1}
	n.dataDir = filepath.Join(c.dir, n.name())
	c.nodes = append(c.nodes, n)
	return n
}

func (c *cluster) start(shape string) error {
	size, known := map[string]int{"one": 1, "witness": 2, "three": 3}[shape]
	if !known {
		return errors.New("unknown cluster")
	}
	if _, err := execute("ip", "link", "set", "lo", "up"); err != nil {
		return err
	}

	var peers []string
	for range size {
		m := c.addNode()
		c.members = append(c.members, m)
		peers = append(peers, m.name()+"="+m.peerURL())
	}
	for _, m := range c.members {
		m.command = append([]string{
			*server, "--name=" + m.name(), "--data-dir=" + m.dataDir, "--initial-cluster=" + strings.Join(peers, ","),
			"--listen-peer-urls=" + m.peerURL(), "--initial-advertise-peer-urls=" + m.peerURL(),
			"--listen-client-urls=" + m.clientURL(), "--advertise-client-urls=" + m.clientURL(),
			fmt.Sprint("--election-timeout=", election.Milliseconds()),
			fmt.Sprint("--heartbeat-interval=", election.Milliseconds()/10),
			"--watch-progress-notify-interval=100ms", "--compaction-batch-limit=10",
			"--snapshot-count=100", "--snapshot-catchup-entries=100", "--max-wals=0",
		}, flag.Args()...)
		if isBramble() {
			// Of all media, this one has the smallest log.
			m.command = slices.Insert(m.command, 1, "--media=sd-a1")
		}
		if err := errors.Join(m.start(), m.connect()); err != nil {
			return err
		}
	}
	if err := c.awaitService(); err != nil || shape != "witness" {
		return err
	}
	return c.addWitness()
}

// connect creates a client that finds a restarted member sooner than the recorded clients do.
func (n *node) connect() (err error) {
	const pause = 25 * time.Millisecond
	eager := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: pause, MaxDelay: pause, Multiplier: 1},
		MinConnectTimeout: patience,
	})
	n.client, err = clientv3.New(clientv3.Config{
		Endpoints: []string{n.clientURL()}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{eager},
	})
	return err
}

func (c *cluster) addWitness() error {
	w := c.addNode()
	w.command = []string{beside("bramble-witness"), "--data-dir", w.dataDir, "--listen", w.peerAddr()}
	if err := w.start(); err != nil {
		return err
	}
	return retry(func(context.Context) error {
		invitation, err := execute(w.command[0], "invite", "--data-dir", w.dataDir)
		if err != nil {
			return err
		}
		args := strings.Fields(regexp.MustCompile(`witness add .*`).FindString(invitation))
		_, err = execute(beside("bramblectl"), append(args, "--endpoints="+c.members[0].clientURL())...)
		return err
	})
}

func (c *cluster) close() {
	stop(syscall.SIGKILL, c.nodes...)
	for _, m := range c.members {
		if m.client != nil {
			m.client.Close()
		}
	}
}

func (c *cluster) endpoints() (urls []string) {
	for _, m := range c.members {
		urls = append(urls, m.clientURL())
	}
	return urls
}

func (c *cluster) dataDirs() (dirs []string) {
	for _, m := range c.members {
		dirs = append(dirs, m.dataDir)
	}
	return dirs
}

// awaitService waits until every member serves linearizable reads.
func (c *cluster) awaitService() error {
	for _, n := range c.nodes {
		err := retry(func(ctx context.Context) (err error) {
			if n.client != nil && n.isRunning() {
				_, err = n.client.Get(ctx, "probe")
			}
			return err
		})
		if !n.isRunning() {
			err = errors.New("it has exited")
		}
		if err != nil {
			return fmt.Errorf("%s does not serve: %w", n.name(), err)
		}
	}
	return nil
}

// status returns the ID of a member, or 0 if it does not answer, and whether it believes that it leads.
func (n *node) status() (id uint64, leads bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	status, err := n.client.Status(ctx, n.clientURL())
	if err != nil {
		return 0, false
	}
	return status.Header.MemberId, status.Leader == status.Header.MemberId
}

// leader returns the leader, or any member if there is none.
func (c *cluster) leader() *node {
	for _, m := range c.members {
		if _, leads := m.status(); leads {
			return m
		}
	}
	return pick(c.members)
}

// compareHashes requires that all members come to hold the same history.
func (c *cluster) compareHashes(revision int64) error {
	return retry(func(ctx context.Context) error {
		hashes := map[uint32]string{}
		for _, m := range c.members {
			response, err := m.client.HashKV(ctx, m.clientURL(), revision)
			if err != nil {
				return err
			}
			hashes[response.Hash] = m.name()
		}
		if len(hashes) > 1 {
			return fmt.Errorf("the members' hashes differ: %v", hashes)
		}
		return nil
	})
}

func isBramble() bool { return !strings.HasPrefix(filepath.Base(*server), "etcd") }

func beside(program string) string { return filepath.Join(filepath.Dir(*server), program) }

func execute(program string, args ...string) (string, error) {
	output, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, output)
	}
	return string(output), nil
}

func retry(attempt func(context.Context) error) error {
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		err := attempt(ctx)
		cancel()
		if err == nil || time.Since(began) > patience {
			return err
		}
	}
}
