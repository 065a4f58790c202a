package main

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"github.com/hashicorp/raft"
	boltstore "github.com/hashicorp/raft-boltdb/v2"
)

// hashicorpCount counts commands. A copy of it is its snapshot.
type hashicorpCount struct{ count uint64 }

func (c *hashicorpCount) Apply(*raft.Log) any {
	c.count++
	return c.count
}

func (c *hashicorpCount) Snapshot() (raft.FSMSnapshot, error) { return &hashicorpCount{c.count}, nil }

func (c *hashicorpCount) Restore(from io.ReadCloser) error {
	return binary.Read(from, binary.LittleEndian, &c.count)
}

func (c *hashicorpCount) Persist(to raft.SnapshotSink) error {
	return errors.Join(binary.Write(to, binary.LittleEndian, c.count), to.Close())
}

func (c *hashicorpCount) Release() {}

// startHashicorp starts three members on the bolt store, with the log cache and the largest batches.
func startHashicorp(directory string, onDisk bool) (propose, error) {
	addresses, err := freeAddresses()
	if err != nil {
		return nil, err
	}
	var cluster raft.Configuration
	for id, address := range addresses {
		server := raft.Server{ID: raft.ServerID(strconv.Itoa(id)), Address: raft.ServerAddress(address)}
		cluster.Servers = append(cluster.Servers, server)
	}
	var nodes []*raft.Raft
	for _, server := range cluster.Servers {
		node, err := startHashicorpMember(filepath.Join(directory, string(server.ID)), server, onDisk)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, node)
	}
	if err := nodes[0].BootstrapCluster(cluster).Error(); err != nil {
		return nil, err
	}
	return awaitLeader(func() propose {
		for _, node := range nodes {
			if node.State() == raft.Leader {
				return func(command []byte) error { return node.Apply(command, timeout).Error() }
			}
		}
		return nil
	})
}

func startHashicorpMember(directory string, server raft.Server, onDisk bool) (*raft.Raft, error) {
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return nil, err
	}
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = server.ID, io.Discard
	config.MaxAppendEntries, config.BatchApplyCh = 1024, true
	store, err := boltstore.NewBoltStore(filepath.Join(directory, "raft.db"))
	if err != nil {
		return nil, err
	}
	log, logErr := raft.NewLogCache(4096, store)
	snapshots, snapshotsErr := raft.NewFileSnapshotStore(directory, 1, io.Discard)
	transport, transportErr := raft.NewTCPTransport(string(server.Address), nil, 3, timeout, io.Discard)
	if err := errors.Join(logErr, snapshotsErr, transportErr); err != nil {
		return nil, err
	}
	var machine raft.FSM = &hashicorpCount{}
	if onDisk {
		file, err := os.Create(directory + ".state")
		if err != nil {
			return nil, err
		}
		machine = &hashicorpDisk{file: file}
	}
	return raft.NewRaft(config, machine, log, store, snapshots, transport)
}
