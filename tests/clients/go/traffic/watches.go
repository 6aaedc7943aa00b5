package main

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The server's memory for a watcher and for a watch stream, from the manual.
const watcherBytes, watchStreamBytes = 1 << 10, 29 << 10

// Thousands of watchers on one stream are created at once, get an event, and are cancelled at once.
func watchers(s *scene) {
	count := s.upTo(messagesMax)
	s.reserve(count * watcherBytes)
	stream := must(pb.NewWatchClient(s.ActiveConnection()).Watch(s.ctx))(s)

	sendAll := func(request func(id int64) *pb.WatchRequest) {
		for number := range count {
			s.check(stream.Send(request(int64(number + 1))))
		}
	}
	receiveAll := func(isExpected func(*pb.WatchResponse) bool) {
		for range count {
			response := must(stream.Recv())(s)
			s.expect(isExpected(response), "unexpected watch response: %v", response)
		}
	}

	go sendAll(func(id int64) *pb.WatchRequest {
		create := &pb.WatchCreateRequest{Key: []byte(s.key(0)), WatchId: id}
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	})
	receiveAll(func(response *pb.WatchResponse) bool { return response.Created && !response.Canceled })

	s.fill(1, s.upTo(min(valueMax, *volumeMiB<<20/count)))
	receiveAll(func(response *pb.WatchResponse) bool { return len(response.Events) == 1 })

	go sendAll(func(id int64) *pb.WatchRequest {
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
	})
	receiveAll(func(response *pb.WatchResponse) bool { return response.Canceled })
}

// Many clients watch the same keys. Half of them start late and catch up from the history.
func fanOut(s *scene) {
	clients := s.upTo(100)
	size := s.upTo(valueMax)
	count := s.upTo(min(50_000/clients, callsMax, *volumeMiB<<20*min(24, clients)/size/clients))
	s.reserve(clients * watchStreamBytes)
	first := must(s.Get(s.ctx, s.prefix))(s).Header.Revision + 1

	channels := make([]clientv3.WatchChan, clients)
	watch := func(number int) {
		if channels[number] == nil {
			channels[number] = s.connect(link{}).Watch(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(first))
		}
	}
	atOnce(clients/2, watch)
	s.fill(count, size)

	atOnce(clients, func(number int) {
		watch(number)
		for received, last := 0, int64(0); received < count; {
			response, isOpen := <-channels[number]
			s.expect(isOpen && response.Err() == nil, "a watch ended: %v", response.Err())
			for _, event := range response.Events {
				s.expect(event.Kv.ModRevision > last && len(event.Kv.Value) == size, "an event is wrong")
				last = event.Kv.ModRevision
				received++
			}
		}
	})
}
