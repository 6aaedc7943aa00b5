package main

import (
	"context"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func (s *scene) fill(count, size int) {
	spread(count, 32, func(number int) { must(s.Put(s.ctx, s.key(number), value(number, size)))(s) })
}

func (s *scene) expectValue(record *mvccpb.KeyValue, number, size int) {
	s.expect(record != nil && string(record.Value) == value(number, size), "value %d is wrong", number)
}

func (s *scene) list(client *clientv3.Client, count, size int) {
	records := must(client.Get(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithLimit(int64(count))))(s).Kvs
	s.expect(len(records) == count, "a list has %d of %d keys", len(records), count)
	for number, record := range records {
		s.expectValue(record, number, size)
	}
}

// Bursts of puts, gets and deletes on one connection.
func puts(s *scene) {
	count, size := s.countAndSize(callsMax)
	s.reserveCalls(count, size)

	atOnce(count, func(number int) { must(s.Put(s.ctx, s.key(number), value(number, size)))(s) })
	atOnce(count, func(number int) { s.expectValue(must(s.Get(s.ctx, s.key(number)))(s).Kvs[0], number, size) })
	atOnce(count, func(number int) {
		if number%2 == 0 {
			s.expectValue(must(s.Put(s.ctx, s.key(number), "", clientv3.WithPrevKV()))(s).PrevKv, number, size)
		} else {
			s.expectValue(must(s.Delete(s.ctx, s.key(number), clientv3.WithPrevKV()))(s).PrevKvs[0], number, size)
		}
	})
}

// Updates from a stale copy: small requests, whose responses carry the current value.
func conflicts(s *scene) {
	size := s.upTo(valueMax)
	count := s.upTo(min(callsMax, 8**volumeMiB<<20/size))
	s.reserveCalls(count, 0)
	s.fill(1, size)

	key := s.key(0)
	atOnce(count, func(int) {
		update := s.Txn(s.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", 1)).Then(clientv3.OpPut(key, ""))
		response := must(update.Else(clientv3.OpGet(key)).Commit())(s)
		s.expectValue(response.Responses[0].GetResponseRange().Kvs[0], 0, size)
	})
}

// An API server starts: lists of all lengths at once, whole and streamed, each on a connection of its own.
func lists(s *scene) {
	count, size := s.countAndSize(callsMax)
	s.fill(count, size)

	atOnce(s.upTo(60), func(number int) {
		client := s.connect(link{})
		limit := max(1, count/(1+number/2))
		if number%3 != 1 {
			s.list(client, limit, size)
			return
		}

		request := &pb.RangeRequest{Key: []byte(s.key(0)), RangeEnd: []byte(s.key(limit))}
		stream := must(pb.NewKVClient(client.ActiveConnection()).RangeStream(s.ctx, request, grpc.MaxCallRecvMsgSize(1<<30)))(s)
		received := 0
		for chunk, err := stream.Recv(); err != io.EOF; chunk, err = stream.Recv() {
			for _, record := range must(chunk, err)(s).RangeResponse.Kvs {
				s.expectValue(record, received, size)
				received++
			}
		}
		s.expect(received == limit, "a streamed list has %d of %d keys", received, limit)
	})
}

// Callers give up, one by one at their deadlines and all at once. Their connection stays usable.
func cancellations(s *scene) {
	count, size := s.countAndSize(callsMax)
	s.reserveCalls(count, size)
	patience := time.Duration(s.upTo(200)) * time.Millisecond

	for range 3 {
		all, cancelAll := context.WithCancel(s.ctx)
		time.AfterFunc(patience, cancelAll)
		atOnce(count, func(number int) {
			ctx, cancel := context.WithTimeout(all, 2*patience*time.Duration(number+1)/time.Duration(count))
			defer cancel()

			var err error
			if number%3 == 0 {
				_, err = s.Put(ctx, s.key(number), value(number, size))
			} else {
				_, err = s.Get(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithLimit(20))
			}
			deadline, _ := ctx.Deadline()
			if ctx.Err() == nil && time.Now().Before(deadline) && status.Code(err) != codes.DeadlineExceeded {
				s.check(err)
			}
		})
	}
}
