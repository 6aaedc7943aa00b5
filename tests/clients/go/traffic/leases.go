package main

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// hold keeps leases alive, each with a key, and returns a function that checks that all keys are still there.
func (s *scene) hold(count int, ttl int64) func() {
	spread(count, 200, func(number int) {
		lease := must(s.Grant(s.ctx, ttl))(s).ID
		renewals := must(s.KeepAlive(s.ctx, lease))(s)
		must(s.Put(s.ctx, s.key(number), "", clientv3.WithLease(lease)))(s)
		go func() {
			for range renewals {
			}
			s.expect(s.ctx.Err() != nil, "the client gave up lease %x", lease)
		}()
	})
	return func() {
		left := must(s.Get(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()))(s).Count
		s.expect(int(left) == count, "%d of %d leases are left", left, count)
	}
}

// Thousands of renewals at once on one stream, some of them for a lease that does not exist.
func keepalives(s *scene) {
	const ttl = 600
	leases := make([]int64, s.upTo(callsMax)+1)
	spread(len(leases), 64, func(number int) { leases[number] = int64(must(s.Grant(s.ctx, ttl))(s).ID) })
	must(s.Revoke(s.ctx, clientv3.LeaseID(leases[0])))(s)

	stream := must(pb.NewLeaseClient(s.ActiveConnection()).LeaseKeepAlive(s.ctx))(s)
	go func() {
		for number := range messagesMax {
			s.check(stream.Send(&pb.LeaseKeepAliveRequest{ID: leases[number%len(leases)]}))
		}
	}()
	for number := range messagesMax {
		response := must(stream.Recv())(s)
		exists := response.ID != leases[0]
		s.expect(response.ID == leases[number%len(leases)] && (response.TTL == ttl) == exists, "wrong renewal: %v", response)
	}
	spread(len(leases)-1, 64, func(number int) { must(s.Revoke(s.ctx, clientv3.LeaseID(leases[number+1])))(s) })
}

// One client keeps a stream open for each of its leases, as Node's does, and still makes other calls.
func leaseStreams(s *scene) {
	const count, ttl = 1000, 600
	s.reserve(*poolMiB << 20)
	client := s.connect(link{})
	defer client.Close()

	soon, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	leases := make([]clientv3.LeaseID, count)
	spread(count, 100, func(number int) {
		leases[number] = must(client.Grant(soon, ttl))(s).ID
		stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(soon))(s)
		s.check(stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(leases[number])}))
		s.expect(must(stream.Recv())(s).TTL == ttl, "wrong renewal")
	})
	spread(count, 64, func(number int) { must(client.Revoke(s.ctx, leases[number]))(s) })
}

// Every lease call at once, each renewal on a stream of its own. Meanwhile an abandoned lease expires.
func leaseCalls(s *scene) {
	count := s.upTo(callsMax)
	s.reserveCalls(count, 8<<10)

	abandoned := s.prefix + "abandoned"
	put := must(s.Put(s.ctx, abandoned, "", clientv3.WithLease(must(s.Grant(s.ctx, 8))(s).ID)))(s)
	soon, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	expiry := s.Watch(soon, abandoned, clientv3.WithRev(put.Header.Revision+1))

	atOnce(count, func(number int) {
		lease := must(s.Grant(s.ctx, 600))(s).ID
		must(s.Put(s.ctx, s.key(number), "", clientv3.WithLease(lease)))(s)
		must(s.KeepAliveOnce(s.ctx, lease))(s)
		must(s.TimeToLive(s.ctx, lease, clientv3.WithAttachedKeys()))(s)
		must(s.Revoke(s.ctx, lease))(s)
	})
	must(s.Leases(s.ctx))(s)
	s.expect(len((<-expiry).Events) == 1, "an abandoned lease did not expire")
}

// contend lets many sessions take turns. acquire returns the function that releases.
func (s *scene) contend(acquire func(*concurrency.Session) func(context.Context) error) {
	var holders atomic.Int64
	atOnce(s.upTo(100), func(int) {
		session := must(concurrency.NewSession(s.Client, concurrency.WithContext(s.ctx)))(s)
		release := acquire(session)
		s.expect(holders.Add(1) == 1, "there are two holders")
		time.Sleep(time.Millisecond)
		holders.Add(-1)
		s.check(release(s.ctx))
		s.check(session.Close())
	})
}

func locks(s *scene) {
	s.contend(func(session *concurrency.Session) func(context.Context) error {
		mutex := concurrency.NewMutex(session, s.key(0))
		s.check(mutex.Lock(s.ctx))
		return mutex.Unlock
	})
}

func elections(s *scene) {
	s.contend(func(session *concurrency.Session) func(context.Context) error {
		election := concurrency.NewElection(session, s.key(0))
		s.check(election.Campaign(s.ctx, "candidate"))
		s.check(election.Proclaim(s.ctx, "leader"))
		must(election.Leader(s.ctx))(s)
		return election.Resign
	})
}
