package main

import (
	"fmt"
	"sync"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/tikvrpc/interceptor"
	"github.com/tikv/client-go/v2/txnkv"
)

// runFollowers reads in the zone of each of the given stores, which must each have a zone of their
// own and a replica of every region.
func runFollowers(endpoints []string) {
	client := connect(endpoints, kvrpcpb.APIVersion_V1)
	defer client.Close()
	stores := map[string]*metapb.Store{}
	for _, store := range must(client.GetPDClient().GetAllStores(ctx)) {
		stores[store.Address] = store
	}
	for _, address := range endpoints {
		for _, isStale := range []bool{false, true} {
			step(fmt.Sprintf("reads at %s, stale %v", address, isStale), func() { readsInZone(client, stores[address], isStale) })
		}
	}
	fmt.Printf("client-go: %d steps of follower reads passed, %d failed\n", passed, failed)
}

func readsInZone(client *txnkv.Client, store *metapb.Store, isStale bool) {
	keys := list("f/1", "f/3")
	var servers sync.Map
	for round := range 4 * len(protocols) {
		value := fmt.Sprint(store.Id, isStale, round)
		txn := must(begin(client, protocols[round%len(protocols)], false))
		for _, key := range keys {
			check(txn.Set(key, []byte(value)))
		}
		check(txn.Commit(ctx))
		snapshot := client.GetSnapshot(must(client.GetTimestamp(ctx)))
		if isStale {
			write(client, "later", keys...)
		}
		snapshot.SetReplicaRead(kv.ReplicaReadMixed)
		snapshot.SetIsStalenessReadOnly(isStale)
		snapshot.SetMatchStoreLabels(store.Labels)
		// The client's scans ignore labels, and go to any replica.
		iterator := must(snapshot.Iter(keys[0], []byte("f/9")))
		equal("a scan", string(iterator.Value()), value)
		snapshot.SetRPCInterceptor(noteServers(&servers))
		equal("a get", string(must(snapshot.Get(ctx, keys[0])).Value), value)
		equal("a batch get", string(must(snapshot.BatchGet(ctx, keys))[string(keys[1])].Value), value)
	}
	// Not every read: one that meets a lock or an election is rightly taken to the leader.
	for _, command := range []tikvrpc.CmdType{tikvrpc.CmdGet, tikvrpc.CmdBatchGet} {
		_, isServed := servers.Load(command.String() + store.Address)
		holds(isServed, "the zone's store served no %v", command)
	}
}

// noteServers records the command and the address of each answer that is no region error.
func noteServers(servers *sync.Map) interceptor.RPCInterceptor {
	return interceptor.NewRPCInterceptor("servers", func(next interceptor.RPCInterceptorFunc) interceptor.RPCInterceptorFunc {
		return func(target string, request *tikvrpc.Request) (*tikvrpc.Response, error) {
			response, err := next(target, request)
			if err == nil && must(response.GetRegionError()) == nil {
				servers.Store(request.Type.String()+target, true)
			}
			return response, err
		}
	})
}
