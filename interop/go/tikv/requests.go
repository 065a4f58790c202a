package main

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
)

// send gives one request to the region of key, and follows that region if it changes.
func send(client *txnkv.Client, key []byte, command tikvrpc.CmdType, request any) (any, error) {
	backoff := tikv.NewBackofferWithVars(ctx, 20_000, nil)
	for {
		region := must(client.GetRegionCache().LocateKey(backoff, key)).Region
		response, err := client.SendReq(backoff, tikvrpc.NewRequest(command, request), region, 20*time.Second)
		if err != nil {
			return nil, err
		}
		problem, _ := response.GetRegionError()
		if problem == nil {
			return response.Resp, nil
		}
		check(backoff.Backoff(tikv.BoRegionMiss(), fmt.Errorf("%v", problem)))
	}
}

// refusals must come in a response: the client retries a failed call, and then loses its text.
func refusals(client *txnkv.Client) {
	refused := func(name string, command tikvrpc.CmdType, request any) {
		said := fmt.Sprint(send(client, []byte("k"), command, request))
		holds(strings.Contains(said, name), "the refusal of %s says %q", name, said)
	}
	refused("Coprocessor", tikvrpc.CmdCop, &coprocessor.Request{})
	refused("KvFlashbackToVersion", tikvrpc.CmdFlashbackToVersion, &kvrpcpb.FlashbackToVersionRequest{})
	refused("PhysicalScanLock", tikvrpc.CmdPhysicalScanLock, &kvrpcpb.PhysicalScanLockRequest{})
	refused("is_txn_file", tikvrpc.CmdCommit, &kvrpcpb.CommitRequest{IsTxnFile: true})
	_, err := client.SplitRegions(ctx, list(strings.Repeat("k", 100_000)), false, nil)
	holds(strings.Contains(fmt.Sprint(err), "a split key"), "a long split key: %.300v", err)
}

// collectsByRegion drives garbage collection as Titan does.
func collectsByRegion(client *txnkv.Client) {
	defer client.Close()
	key := []byte("by region")
	write(client, "old", key)
	write(client, "new", key)
	point := must(client.GetTimestamp(ctx))
	collect := func() string {
		return must(send(client, key, tikvrpc.CmdGC, &kvrpcpb.GCRequest{SafePoint: point})).(*kvrpcpb.GCResponse).Error.GetAbort()
	}
	holds(strings.Contains(collect(), "gc_worker"), "KvGC needs no service safe point")
	must(client.GetPDClient().UpdateServiceGCSafePoint(ctx, "reader", 600, point-1))
	must(client.GetPDClient().UpdateServiceGCSafePoint(ctx, "gc_worker", math.MaxInt64, point))
	holds(strings.Contains(collect(), "reader"), "KvGC passes another service's safe point")
	must(client.GetPDClient().UpdateServiceGCSafePoint(ctx, "reader", 0, 0))
	equal("the error of KvGC", collect(), "")
	for deadline := time.Now().Add(60 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		stored := must(send(client, key, tikvrpc.CmdMvccGetByKey, &kvrpcpb.MvccGetByKeyRequest{Key: key}))
		if len(stored.(*kvrpcpb.MvccGetByKeyResponse).Info.Writes) == 1 {
			return
		}
		holds(time.Now().Before(deadline), "the old version is still there after 60 s")
	}
}
