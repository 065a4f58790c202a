package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

// A command that is lost in an election is repeated after this time.
const attemptTimeout = 5 * time.Second

// dragonboatCount counts commands.
type dragonboatCount struct{ count uint64 }

func (c *dragonboatCount) Update(sm.Entry) (sm.Result, error) {
	c.count++
	return sm.Result{Value: c.count}, nil
}

func (c *dragonboatCount) Lookup(any) (any, error) { return c.count, nil }

func (c *dragonboatCount) SaveSnapshot(to io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(to, binary.LittleEndian, c.count)
}

func (c *dragonboatCount) RecoverFromSnapshot(from io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return binary.Read(from, binary.LittleEndian, &c.count)
}

func (c *dragonboatCount) Close() error { return nil }

// expertConfig returns the settings that setup names: "" for the defaults, which are Pebble and 16
// workers; "tan" for that log store; or a number of workers, each with one Pebble. Fewer workers
// share a sync among more groups.
func expertConfig(setup string) (config.ExpertConfig, error) {
	expert := config.GetDefaultExpertConfig()
	switch setup {
	case "":
	case "tan":
		expert.LogDBFactory = tan.Factory
	default:
		workers, err := strconv.ParseUint(setup, 10, 64)
		if err != nil {
			return expert, err
		}
		expert.LogDB.Shards, expert.Engine.ExecShards, expert.Engine.ApplyShards = workers, workers, workers
	}
	return expert, nil
}

// startDragonboat starts three members of each group, and returns the groups' leaders.
func startDragonboat(directory, setup string, groups int, onDisk bool) ([]propose, error) {
	for _, part := range []string{"config", "dragonboat", "logdb", "raft", "rsm", "tan", "transport"} {
		logger.GetLogger(part).SetLevel(logger.ERROR)
	}
	addresses, addressesErr := freeAddresses()
	expert, expertErr := expertConfig(setup)
	if err := errors.Join(addressesErr, expertErr); err != nil {
		return nil, err
	}
	cluster := map[uint64]string{}
	for place, address := range addresses {
		cluster[uint64(place+1)] = address
	}
	// Each group sends its own heartbeats, so with many groups a longer tick leaves more time for commands.
	tick := uint64(100)
	if groups > 1 {
		tick = 500
	}
	hosts := map[uint64]*dragonboat.NodeHost{}
	for id, address := range cluster {
		own := filepath.Join(directory, strconv.FormatUint(id, 10))
		host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
			NodeHostDir: own, RTTMillisecond: tick, RaftAddress: address, Expert: expert,
		})
		if err != nil {
			return nil, err
		}
		hosts[id] = host
	}
	for shard := uint64(1); shard <= uint64(groups); shard++ {
		for id, host := range hosts {
			if err := startReplica(host, cluster, shard, id, onDisk); err != nil {
				return nil, err
			}
		}
	}
	leaders, failures := make([]propose, groups), make([]error, groups)
	var elections sync.WaitGroup
	for place := range groups {
		elections.Go(func() {
			leaders[place], failures[place] = awaitLeader(func() propose { return leaderOf(hosts, uint64(place+1)) })
		})
	}
	elections.Wait()
	return leaders, errors.Join(failures...)
}

func startReplica(host *dragonboat.NodeHost, cluster map[uint64]string, shard, id uint64, onDisk bool) error {
	replica := config.Config{
		ReplicaID: id, ShardID: shard, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true,
		SnapshotEntries: 100_000, CompactionOverhead: 5_000,
	}
	if onDisk {
		path := fmt.Sprintf("%s-%d.state", host.NodeHostConfig().NodeHostDir, shard)
		create := func(uint64, uint64) sm.IOnDiskStateMachine { return &dragonboatDisk{path: path} }
		return host.StartOnDiskReplica(cluster, false, create, replica)
	}
	create := func(uint64, uint64) sm.IStateMachine { return &dragonboatCount{} }
	return host.StartReplica(cluster, false, create, replica)
}

// leaderOf returns nil while the shard has no leader.
func leaderOf(hosts map[uint64]*dragonboat.NodeHost, shard uint64) propose {
	id, _, known, err := hosts[1].GetLeaderID(shard)
	if err != nil || !known {
		return nil
	}
	host, session := hosts[id], hosts[id].GetNoOPSession(shard)
	return func(command []byte) error {
		for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
			limited, cancel := context.WithTimeout(context.Background(), attemptTimeout)
			_, err := host.SyncPropose(limited, session, command)
			cancel()
			if err == nil || !dragonboat.IsTempError(err) || time.Since(began) > timeout {
				return err
			}
		}
	}
}
