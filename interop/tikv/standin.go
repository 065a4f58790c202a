package main

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"github.com/tikv/client-go/v2/testutils"
	"github.com/tikv/client-go/v2/tikvrpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	clusterID = 7
	// After so many requests a region splits, merges, or changes or loses its leader.
	requestsPerChange = 25
	regionsMax        = 12
)

// standIn is mocktikv, the model of a cluster that TiKV's Go client is tested with, behind kvproto's gRPC services: three stores, and
// two members of PD. The model judges regions, epochs, leaders and transactions. Its regions never hold still.
type standIn struct {
	version kvrpcpb.APIVersion
	model   *testutils.MockClient
	cluster *testutils.MockCluster
	// Of PD.
	leader, follower string
	servers          []*grpc.Server
	clock            atomic.Int64

	// The model makes no request atomic against a split.
	sync.Mutex
	requests int
	// The region without a leader, until the next change; and who leads it then.
	leaderless, successor uint64
	// Which calls were carried out, and how many were refused for their region.
	served  map[tikvrpc.CmdType]int
	refused int
	// How often PD was asked for a region, and how many puts and prewrites have come.
	located, queued int
	faults
}

// faults are what a test may ask of the stores.
type faults struct {
	// Takes the place of every raw value that is read.
	lie []byte
	// How long a single put or prewrite is queued before it is carried out, whether its client still waits or not.
	writeDelay time.Duration
	// From the next commit on, some requests find their connection broken; and how many more will.
	dies           bool
	brokenRequests int
	// How many further raw puts find their store busy.
	busyPuts int
	// Regions stay as they are.
	isCalm bool
}

func start(version kvrpcpb.APIVersion) *standIn {
	s := &standIn{version: version, served: map[tikvrpc.CmdType]int{}}
	var err error
	s.model, s.cluster, _, err = testutils.NewMockTiKV("", nil)
	check(err)
	stores, _, _, _ := testutils.BootstrapWithMultiStores(s.cluster, 3)
	for _, id := range stores {
		s.cluster.UpdateStoreAddr(id, s.serve(func(g *grpc.Server, address string) {
			tikvpb.RegisterTikvServer(g, &store{standIn: s, address: address})
		}))
	}
	s.leader = s.serve(func(g *grpc.Server, _ string) { pdpb.RegisterPDServer(g, &pd{standIn: s, leads: true}) })
	s.follower = s.serve(func(g *grpc.Server, _ string) { pdpb.RegisterPDServer(g, &pd{standIn: s}) })
	return s
}

func (s *standIn) serve(register func(*grpc.Server, string)) string {
	listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer(grpc.WaitForHandlers(true))
	if s.version == kvrpcpb.APIVersion_V2 {
		// Some versions of TiKV can be told to compress for clients that have not asked.
		server = grpc.NewServer(grpc.WaitForHandlers(true), grpc.RPCCompressor(grpc.NewGZIPCompressor()))
	}
	register(server, listener.Addr().String())
	s.servers = append(s.servers, server)
	go server.Serve(listener)
	return listener.Addr().String()
}

// stop returns when no request is queued any more.
func (s *standIn) stop() {
	for _, server := range s.servers {
		server.Stop()
	}
}

// change moves the region that a request has just gone to.
func (s *standIn) change(id uint64, bound []byte) {
	if s.leaderless != 0 {
		s.cluster.ChangeLeader(s.leaderless, s.successor)
		s.leaderless = 0
		return
	}
	region, _ := s.cluster.GetRegion(id)
	if region == nil {
		return
	}
	peer := region.Peers[rand.N(len(region.Peers))].Id
	holder, _, _, _ := s.cluster.GetRegionByKey(bound)
	switch choice := rand.N(5); {
	case choice == 0:
		s.cluster.ChangeLeader(id, peer)
	case choice == 1:
		s.cluster.GiveUpLeader(id)
		s.leaderless, s.successor = id, peer
	case len(s.cluster.GetAllRegions()) >= regionsMax && len(region.EndKey) > 0:
		next, _, _, _ := s.cluster.GetRegionByKey(region.EndKey)
		s.cluster.Merge(id, next.Id)
	case bound != nil && holder.Id == id && string(bound) != string(region.StartKey):
		s.split(bound)
	}
}

func (s *standIn) split(bound []byte) {
	region, _, _, _ := s.cluster.GetRegionByKey(bound)
	peers := s.cluster.AllocIDs(len(region.Peers))
	s.cluster.SplitRaw(region.Id, s.cluster.AllocID(), bound, peers, peers[rand.N(len(peers))])
}

// locked runs what looks at it, or changes it, while it serves.
func (s *standIn) locked(work func()) {
	s.Lock()
	defer s.Unlock()
	work()
}

type pd struct {
	pdpb.UnimplementedPDServer
	*standIn
	leads bool
}

var header = &pdpb.ResponseHeader{ClusterId: clusterID}

func (p *pd) admit(h *pdpb.RequestHeader) error {
	if !p.leads {
		return status.Error(codes.Unavailable, "not leader")
	}
	if h.GetClusterId() != clusterID {
		return status.Error(codes.FailedPrecondition, "mismatch cluster id")
	}
	return nil
}

func (p *pd) GetMembers(context.Context, *pdpb.GetMembersRequest) (*pdpb.GetMembersResponse, error) {
	member := func(id uint64, address string) *pdpb.Member {
		return &pdpb.Member{MemberId: id, ClientUrls: []string{"http://" + address}}
	}
	members := []*pdpb.Member{member(1, p.follower), member(2, p.leader)}
	return &pdpb.GetMembersResponse{Header: header, Members: members, Leader: members[1]}, nil
}

// GetRegion ends a region's time without a leader once somebody has seen it.
func (p *pd) GetRegion(_ context.Context, r *pdpb.GetRegionRequest) (*pdpb.GetRegionResponse, error) {
	p.Lock()
	defer p.Unlock()
	p.located++
	region, leader, _, _ := p.cluster.GetRegionByKey(r.RegionKey)
	if region.Id == p.leaderless {
		p.change(region.Id, nil)
	}
	return &pdpb.GetRegionResponse{Header: header, Region: region, Leader: leader}, p.admit(r.Header)
}

func (p *pd) GetStore(_ context.Context, r *pdpb.GetStoreRequest) (*pdpb.GetStoreResponse, error) {
	return &pdpb.GetStoreResponse{Header: header, Store: p.cluster.GetStore(r.StoreId)}, p.admit(r.Header)
}

func (p *pd) Tso(stream pdpb.PD_TsoServer) error {
	for {
		r, err := stream.Recv()
		if err == nil {
			err = p.admit(r.Header)
		}
		if err != nil {
			return err
		}
		last := p.clock.Add(int64(r.Count))
		stamp := &pdpb.Timestamp{Physical: 1_700_000_000_000 + last>>18, Logical: last & (1<<18 - 1)}
		if err := stream.Send(&pdpb.TsoResponse{Header: header, Count: r.Count, Timestamp: stamp}); err != nil {
			return err
		}
	}
}
