package main

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// A link describes a client's connection.
type link struct {
	root      bool
	anonymous bool
	// Called after each read, with the bytes read so far. It may sleep.
	afterRead func(total int)
	// Called before each write, with its size. It may sleep.
	beforeWrite func(bytes int)
	// Whether the server is entitled to close the connection.
	mayBeClosed bool
}

var connections atomic.Int64

// connect returns a client of the next member. The client is closed when the scene ends.
func (s *scene) connect(how link) *clientv3.Client {
	urls := strings.Split(*endpoints, ",")
	url := urls[int(connections.Add(1)-1)%len(urls)]

	// The client hides a closed connection by opening another and repeating its reads.
	var dials atomic.Int64
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if dials.Add(1) > 1 {
			s.expect(how.mayBeClosed, "the server closed a connection")
			return nil, errors.New("closed")
		}
		connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
		if err != nil || how.afterRead == nil {
			return connection, err
		}
		return &pacedConnection{Conn: connection, link: how}, nil
	}

	config := clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	if *balanced {
		config.Endpoints, config.DialOptions = urls, nil
	}
	if *caFile != "" {
		config.TLS = must(transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}.ClientConfig())(s)
	}
	if *useAuth && !how.anonymous {
		config.Username, config.Password = "app", password
		if how.root {
			config.Username = "root"
		}
	}

	client := must(clientv3.New(config))(s)
	context.AfterFunc(s.ctx, func() { client.Close() })
	return client
}

type pacedConnection struct {
	net.Conn
	link
	total int
}

func (c *pacedConnection) Write(bytes []byte) (int, error) {
	if c.beforeWrite != nil {
		c.beforeWrite(len(bytes))
	}
	return c.Conn.Write(bytes)
}

func (c *pacedConnection) Read(into []byte) (int, error) {
	count, err := c.Conn.Read(into)
	c.total += count
	c.afterRead(c.total)
	return count, err
}

// Many clients connect, log in, make a few calls and leave.
func reconnects(s *scene) {
	count := s.upTo(200)
	atOnce(count, func(number int) {
		client := s.connect(link{})
		defer client.Close()
		must(client.Put(s.ctx, s.key(number), "v"))(s)
		s.expect(must(client.Get(s.ctx, s.key(number)))(s).Count == 1, "a key is missing")
	})
}

// A client on a slow link is served, and so are the others.
func slowReader(s *scene) {
	size := s.upTo(valueMax)
	count := min(callsMax, 6_000_000/size)
	s.fill(count, size)

	slow := s.connect(link{afterRead: func(int) { time.Sleep(10 * time.Millisecond) }})
	clients := []*clientv3.Client{slow, slow, s.Client, s.Client}
	atOnce(len(clients), func(number int) { s.list(clients[number], count, size) })
}

// Local clients are served while others list and put at 0.5 Mbit/s each. The links become fast afterwards.
func slowLinks(s *scene) {
	const count, size, bytesPerSecond = 19, 200_000, 62_500
	s.fill(count, size)

	var isLocalServed atomic.Bool
	transmit := func(bytes int) {
		if !isLocalServed.Load() {
			time.Sleep(time.Duration(bytes) * time.Second / bytesPerSecond)
		}
	}

	var transfers sync.WaitGroup
	for number := range s.upTo(4) {
		flowing, begin := context.WithCancel(s.ctx)
		var received int
		slow := s.connect(link{beforeWrite: transmit, afterRead: func(total int) {
			transmit(total - received)
			if received = total; total > bytesPerSecond {
				begin()
			}
		}})

		transfers.Go(func() {
			s.list(slow, count, size)
			s.expect(isLocalServed.Load(), "local clients waited for a slow transfer")
		})
		transfers.Go(func() { must(slow.Put(s.ctx, s.key(number), value(number, size)))(s) })
		<-flowing.Done()
	}

	for range strings.Split(*endpoints, ",") {
		local := s.connect(link{})
		s.list(local, count, size)
		must(local.Get(s.ctx, s.key(0)))(s)
	}
	isLocalServed.Store(true)
	transfers.Wait()
}

// A client whose every write takes 100 ms puts and lists.
func distantLink(s *scene) {
	count, size := s.upTo(8), s.upTo(100_000)
	distant := s.connect(link{afterRead: func(int) {}, beforeWrite: func(int) { time.Sleep(100 * time.Millisecond) }})
	atOnce(count, func(number int) { must(distant.Put(s.ctx, s.key(number), value(number, size)))(s) })
	s.list(distant, count, size)
}

// Clients are suspended while they receive a list. They may be disconnected, but the others are served.
func frozenReader(s *scene) {
	const size, frozenKeys, allKeys = 100_000, 35, 60
	s.fill(allKeys, size)

	for range s.upTo(3) {
		frozen, freeze := context.WithCancel(s.ctx)
		client := s.connect(link{mayBeClosed: true, afterRead: func(total int) {
			if total > size {
				freeze()
				<-s.ctx.Done()
			}
		}})
		go client.Get(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithLimit(frozenKeys))
		<-frozen.Done()
		freeze()
	}
	s.list(s.Client, frozenKeys, size)
	s.list(s.Client, allKeys, size)
}
