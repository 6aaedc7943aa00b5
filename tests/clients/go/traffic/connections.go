package main

import (
	"context"
	"errors"
	"net"
	"strings"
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
		return &pacedConnection{Conn: connection, afterRead: how.afterRead}, nil
	}

	config := clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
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
	total     int
	afterRead func(total int)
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
