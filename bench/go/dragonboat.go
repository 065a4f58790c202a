package main

import (
	"context"
	"encoding/binary"
	"io"
	"path/filepath"
	"strconv"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

const shard = 1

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

// startDragonboat starts three members of one shard, with their logs in Pebble (the default) or in Tan.
func startDragonboat(directory string, withTan, onDisk bool) (propose, error) {
	for _, part := range []string{"config", "dragonboat", "logdb", "raft", "rsm", "tan", "transport"} {
		logger.GetLogger(part).SetLevel(logger.ERROR)
	}
	addresses, err := freeAddresses()
	if err != nil {
		return nil, err
	}
	cluster := map[uint64]string{}
	for place, address := range addresses {
		cluster[uint64(place+1)] = address
	}
	hosts := map[uint64]*dragonboat.NodeHost{}
	for id, address := range cluster {
		own := filepath.Join(directory, strconv.FormatUint(id, 10))
		hostConfig := config.NodeHostConfig{NodeHostDir: own, RTTMillisecond: 100, RaftAddress: address}
		if withTan {
			hostConfig.Expert.LogDBFactory = tan.Factory
		}
		if hosts[id], err = dragonboat.NewNodeHost(hostConfig); err != nil {
			return nil, err
		}
		replica := config.Config{
			ReplicaID: id, ShardID: shard, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true,
			SnapshotEntries: 100_000, CompactionOverhead: 5_000,
		}
		if onDisk {
			create := func(uint64, uint64) sm.IOnDiskStateMachine { return &dragonboatDisk{path: own + ".state"} }
			err = hosts[id].StartOnDiskReplica(cluster, false, create, replica)
		} else {
			create := func(uint64, uint64) sm.IStateMachine { return &dragonboatCount{} }
			err = hosts[id].StartReplica(cluster, false, create, replica)
		}
		if err != nil {
			return nil, err
		}
	}
	return awaitLeader(func() propose {
		id, _, known, err := hosts[1].GetLeaderID(shard)
		if err != nil || !known {
			return nil
		}
		session := hosts[id].GetNoOPSession(shard)
		return func(command []byte) error {
			limited, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			_, err := hosts[id].SyncPropose(limited, session, command)
			return err
		}
	})
}
