package main

import (
	"bytes"
	"context"
	"log"
	"math"
	"time"

	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/keyspacepb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const otherVersion = "the request has another version of the API than the store"

// families names the model's table for each column family that a raw request may look into. Its nameless one has the records of
// transactions.
var families = map[string]string{"": "raw", "write": "", "lock": "lock"}

// store passes calls on to the model, and adds what that leaves out: versions of the API, and that raw keys lie in their region.
type store struct {
	tikvpb.UnimplementedTikvServer
	*standIn
	address string
}

// codec is how TiKV's Go client writes keys.
func (s *standIn) codec(mode tikv.Mode) tikv.Codec {
	if s.version == kvrpcpb.APIVersion_V2 {
		return must(tikv.NewCodecV2(mode, &keyspacepb.KeyspaceMeta{Name: "DEFAULT"}))
	}
	return tikv.NewCodecV1(mode)
}

// bound is a request's key as regions have it. Raw keys are stored so, too.
func (s *standIn) bound(mode tikv.Mode, key []byte) []byte {
	if len(key) == 0 {
		return nil
	}
	return s.codec(mode).EncodeRegionKey(must(s.codec(mode).DecodeKey(key)))
}

// pass has the model carry out a request for keys that begin at `first`, as regions have it.
func pass[A any](s *store, kind tikvrpc.CmdType, request any, c *kvrpcpb.Context, first []byte, others ...[]byte) (A, error) {
	s.Lock()
	defer s.Unlock()
	if kind == tikvrpc.CmdCommit && s.dies {
		s.dies, s.brokenRequests = false, 5
	}
	if take(&s.brokenRequests) {
		var none A
		return none, status.Error(codes.Unavailable, "the connection broke")
	}
	if kind == tikvrpc.CmdRawPut && take(&s.busyPuts) {
		return must(tikvrpc.GenRegionErrorResp(&tikvrpc.Request{Type: kind}, &errorpb.Error{ServerIsBusy: &errorpb.ServerIsBusy{}})).Resp.(A), nil
	}
	answer := must(s.model.SendRequest(context.Background(), s.address, tikvrpc.NewRequest(kind, request, *c), time.Minute))
	if must(answer.GetRegionError()) != nil {
		s.refused++
		return answer.Resp.(A), nil
	}
	for _, key := range append(others, first) {
		if region, _, _, _ := s.cluster.GetRegionByKey(key); region.Id != c.RegionId {
			log.Fatalf("%v for %q went to region %d, not to %d", kind, key, c.RegionId, region.Id)
		}
	}
	s.served[kind]++
	if s.requests++; s.requests%requestsPerChange == 0 && !s.isCalm {
		s.change(c.RegionId, first)
	}
	return answer.Resp.(A), nil
}

func take(left *int) bool {
	*left = max(*left, 0) - 1
	return *left >= 0
}

func (s *store) queue() {
	var delay time.Duration
	s.locked(func() { delay, s.queued = s.writeDelay, s.queued+1 })
	time.Sleep(delay)
}

func (s *store) RawGet(_ context.Context, r *kvrpcpb.RawGetRequest) (*kvrpcpb.RawGetResponse, error) {
	if r.Context.ApiVersion != s.version {
		return &kvrpcpb.RawGetResponse{Error: otherVersion}, nil
	}
	r.Cf, r.Key = families[r.Cf], s.bound(tikv.ModeRaw, r.Key)
	answer, err := pass[*kvrpcpb.RawGetResponse](s, tikvrpc.CmdRawGet, r, r.Context, r.Key)
	if s.lie != nil && !answer.NotFound {
		answer.Value = s.lie
	}
	return answer, err
}

func (s *store) RawPut(_ context.Context, r *kvrpcpb.RawPutRequest) (*kvrpcpb.RawPutResponse, error) {
	s.queue()
	r.Cf, r.Key = families[r.Cf], s.bound(tikv.ModeRaw, r.Key)
	return pass[*kvrpcpb.RawPutResponse](s, tikvrpc.CmdRawPut, r, s.same(r.Context), r.Key)
}

func (s *store) RawBatchPut(_ context.Context, r *kvrpcpb.RawBatchPutRequest) (*kvrpcpb.RawBatchPutResponse, error) {
	var keys [][]byte
	for _, pair := range r.Pairs {
		pair.Key = s.bound(tikv.ModeRaw, pair.Key)
		keys = append(keys, pair.Key)
	}
	r.Cf = families[r.Cf]
	return pass[*kvrpcpb.RawBatchPutResponse](s, tikvrpc.CmdRawBatchPut, r, s.same(r.Context), keys[0], keys...)
}

func (s *store) RawCompareAndSwap(_ context.Context, r *kvrpcpb.RawCASRequest) (*kvrpcpb.RawCASResponse, error) {
	r.Cf, r.Key = families[r.Cf], s.bound(tikv.ModeRaw, r.Key)
	if s.lie != nil {
		r.PreviousValue = s.lie
	}
	return pass[*kvrpcpb.RawCASResponse](s, tikvrpc.CmdRawCompareAndSwap, r, s.same(r.Context), r.Key)
}

func (s *store) RawScan(_ context.Context, r *kvrpcpb.RawScanRequest) (*kvrpcpb.RawScanResponse, error) {
	if r.Context.ApiVersion != s.version {
		return &kvrpcpb.RawScanResponse{Kvs: []*kvrpcpb.KvPair{{Error: &kvrpcpb.KeyError{Abort: otherVersion}}}}, nil
	}
	r.Cf, r.StartKey, r.EndKey = families[r.Cf], s.bound(tikv.ModeRaw, r.StartKey), s.bound(tikv.ModeRaw, r.EndKey)
	answer, err := pass[*kvrpcpb.RawScanResponse](s, tikvrpc.CmdRawScan, r, r.Context, r.StartKey)
	codec := s.codec(tikv.ModeRaw)
	for _, pair := range answer.GetKvs() {
		pair.Key = codec.EncodeKey(must(codec.DecodeRegionKey(pair.Key)))
	}
	if s.lie != nil && len(answer.GetKvs()) > 1 {
		answer.Kvs = answer.Kvs[1:]
	}
	return answer, err
}

func (s *store) RawDeleteRange(_ context.Context, r *kvrpcpb.RawDeleteRangeRequest) (*kvrpcpb.RawDeleteRangeResponse, error) {
	r.Cf, r.StartKey, r.EndKey = families[r.Cf], s.bound(tikv.ModeRaw, r.StartKey), s.bound(tikv.ModeRaw, r.EndKey)
	return pass[*kvrpcpb.RawDeleteRangeResponse](s, tikvrpc.CmdRawDeleteRange, r, s.same(r.Context), r.StartKey)
}

func (s *store) KvGet(_ context.Context, r *kvrpcpb.GetRequest) (*kvrpcpb.GetResponse, error) {
	if r.Context.ApiVersion != s.version {
		return &kvrpcpb.GetResponse{Error: &kvrpcpb.KeyError{Abort: otherVersion}}, nil
	}
	return pass[*kvrpcpb.GetResponse](s, tikvrpc.CmdGet, r, r.Context, s.bound(tikv.ModeTxn, r.Key))
}

func (s *store) KvScan(_ context.Context, r *kvrpcpb.ScanRequest) (*kvrpcpb.ScanResponse, error) {
	return pass[*kvrpcpb.ScanResponse](s, tikvrpc.CmdScan, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.StartKey))
}

func (s *store) KvPrewrite(_ context.Context, r *kvrpcpb.PrewriteRequest) (*kvrpcpb.PrewriteResponse, error) {
	if bytes.Compare(r.PrimaryLock, r.Mutations[0].Key) > 0 || r.LockTtl == 0 {
		log.Fatalf("a prewrite has the primary %q and a time to live of %d ms", r.PrimaryLock, r.LockTtl)
	}
	s.queue()
	return pass[*kvrpcpb.PrewriteResponse](s, tikvrpc.CmdPrewrite, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.Mutations[0].Key))
}

func (s *store) KvCommit(_ context.Context, r *kvrpcpb.CommitRequest) (*kvrpcpb.CommitResponse, error) {
	if r.CommitVersion <= r.StartVersion {
		log.Fatalf("a transaction of %d commits at %d", r.StartVersion, r.CommitVersion)
	}
	return pass[*kvrpcpb.CommitResponse](s, tikvrpc.CmdCommit, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.Keys[0]))
}

func (s *store) KvScanLock(_ context.Context, r *kvrpcpb.ScanLockRequest) (*kvrpcpb.ScanLockResponse, error) {
	return pass[*kvrpcpb.ScanLockResponse](s, tikvrpc.CmdScanLock, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.StartKey))
}

func (s *store) KvBatchRollback(_ context.Context, r *kvrpcpb.BatchRollbackRequest) (*kvrpcpb.BatchRollbackResponse, error) {
	return pass[*kvrpcpb.BatchRollbackResponse](s, tikvrpc.CmdBatchRollback, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.Keys[0]))
}

// KvDeleteRange must stay in its region, and take no lock with it: TiKV's resolved timestamp would wait for that.
func (s *store) KvDeleteRange(_ context.Context, r *kvrpcpb.DeleteRangeRequest) (*kvrpcpb.DeleteRangeResponse, error) {
	s.locked(func() {
		if locks := must(s.model.MvccStore.ScanLock(r.StartKey, r.EndKey, math.MaxUint64)); len(locks) > 0 {
			log.Fatalf("a range is deleted with %d locks", len(locks))
		}
		region, _ := s.cluster.GetRegion(r.Context.RegionId)
		isCurrent := region != nil && region.RegionEpoch.Version == r.Context.RegionEpoch.Version
		if len(r.EndKey) == 0 || isCurrent && len(region.EndKey) > 0 && bytes.Compare(s.bound(tikv.ModeTxn, r.EndKey), region.EndKey) > 0 {
			log.Fatalf("a deletion up to %q leaves its region", r.EndKey)
		}
	})
	return pass[*kvrpcpb.DeleteRangeResponse](s, tikvrpc.CmdDeleteRange, r, s.same(r.Context), s.bound(tikv.ModeTxn, r.StartKey))
}

// same is for the calls that are not made before the version is known.
func (s *store) same(c *kvrpcpb.Context) *kvrpcpb.Context {
	if c.ApiVersion != s.version {
		log.Fatal(otherVersion)
	}
	return c
}
