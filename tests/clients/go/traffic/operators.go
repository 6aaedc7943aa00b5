package main

import (
	"io"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const password = "secret"

func (s *scene) leaderURL() string {
	leader := ""
	for range strings.Split(*endpoints, ",") {
		client := s.connect(link{anonymous: true})
		status := must(pb.NewMaintenanceClient(client.ActiveConnection()).Status(s.ctx, &pb.StatusRequest{}))(s)
		if status.Leader == status.Header.MemberId {
			leader = client.Endpoints()[0]
		}
	}
	s.expect(leader != "", "no endpoint is the leader")
	return leader
}

func (s *scene) enableAuth() {
	client := s.connect(link{anonymous: true})
	for _, name := range []string{"root", "app"} {
		must(client.UserAdd(s.ctx, name, password))(s)
		must(client.RoleAdd(s.ctx, name))(s)
		must(client.UserGrantRole(s.ctx, name, name))(s)
	}
	must(client.RoleGrantPermission(s.ctx, "app", "/", "0", clientv3.PermissionType(clientv3.PermReadWrite)))(s)
	must(client.AuthEnable(s.ctx))(s)
}

// Monitoring, backups and defragmentation.
func maintenance(s *scene) {
	root := s.connect(link{root: true})
	// The client's own methods would open further connections.
	service := pb.NewMaintenanceClient(root.ActiveConnection())
	count := s.upTo(callsMax)
	s.reserveCalls(count, 0)

	atOnce(count, func(int) {
		must(service.Status(s.ctx, &pb.StatusRequest{}))(s)
		must(root.MemberList(s.ctx))(s)
		must(root.AlarmList(s.ctx))(s)
	})
	atOnce(s.upTo(3), func(int) {
		must(service.HashKV(s.ctx, &pb.HashKVRequest{}))(s)
		must(io.Copy(io.Discard, must(root.SnapshotWithVersion(s.ctx))(s).Snapshot))(s)
	})
	must(service.Defragment(s.ctx, &pb.DefragmentRequest{}))(s)
}

// Logins and reads of users and roles. A change would make concurrent calls fail, in etcd too.
func users(s *scene) {
	root := s.connect(link{root: true})
	atOnce(s.upTo(200), func(int) {
		must(root.AuthStatus(s.ctx))(s)
		must(root.UserList(s.ctx))(s)
		must(root.RoleList(s.ctx))(s)
		if *useAuth {
			must(root.Authenticate(s.ctx, "app", password))(s)
			must(root.UserGet(s.ctx, "app"))(s)
			must(root.RoleGet(s.ctx, "app"))(s)
		}
	})
}
