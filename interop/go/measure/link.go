package main

import (
	"io"
	"net"
	"sync"
	"time"
)

// linkBurst is how far a link may catch up after a sleep that was too long.
const linkBurst = 5 * time.Millisecond

// link is a proxy before a member's peer port. All connections to the member share its rate.
type link struct {
	net.Listener
	megabits int
	lock     sync.Mutex
	freeAt   time.Time
}

func newLink(address, behind string, megabits int) *link {
	l := &link{Listener: must(net.Listen("tcp", address)), megabits: megabits}
	go func() {
		for from, err := l.Accept(); err == nil; from, err = l.Accept() {
			go l.carry(from, behind)
		}
	}()
	return l
}

func (l *link) carry(from net.Conn, behind string) {
	defer from.Close()
	to, err := net.Dial("tcp", behind)
	if err != nil {
		return
	}
	defer to.Close()
	go func() {
		_, _ = io.Copy(from, to)
		from.Close()
	}()
	_, _ = io.Copy(io.MultiWriter(l, to), from)
}

// Write takes as long as the link needs for these bytes.
func (l *link) Write(bytes []byte) (int, error) {
	l.lock.Lock()
	now := time.Now()
	wait := max(l.freeAt.Sub(now), -linkBurst) + time.Duration(len(bytes)*8000/l.megabits)
	l.freeAt = now.Add(wait)
	l.lock.Unlock()
	time.Sleep(wait)
	return len(bytes), nil
}
