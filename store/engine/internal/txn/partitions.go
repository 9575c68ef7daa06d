package txn

import (
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/internal/group"
)

// A Partitioner returns the number of the partition with these names. It is nil if the database keeps all rows on one server.
type Partitioner func(names ...string) uint16

// NamespacePartition is [Request.Partition] of a request in a namespace, or in the scope with these names.
func NamespacePartition(ns countersign.Namespace) string { return ns.EventStore + "\x00" + ns.Name }

// partitionQueues has a queue for each partition in which requests are under way. So a batch commits on one server, and the
// batches of different partitions run at the same time.
type partitionQueues[R Request] struct {
	mu  sync.Mutex
	all map[queueName]*usedQueue[R] // only queues that have callers; mu guards it
}

type queueName struct {
	partition string
	isUrgent  bool
}

type usedQueue[R Request] struct {
	*group.Queue[R]
	callers int // between enter and leave; partitionQueues.mu guards it
}

// enter returns a queue, and a function that the caller calls when it has left it.
func (p *partitionQueues[R]) enter(name queueName) (_ *group.Queue[R], leave func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	queue := p.all[name]
	if queue == nil {
		queue = &usedQueue[R]{Queue: group.NewQueue[R]()}
		queue.Remote = true
		Put(&p.all, name, queue)
	}
	queue.callers++
	return queue.Queue, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		queue.callers--
		if queue.callers == 0 {
			delete(p.all, name)
		}
	}
}

// Waiting returns how many requests wait for the next batch of their partition.
func (p *partitionQueues[R]) Waiting() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	total := 0
	for _, queue := range p.all {
		total += queue.Waiting()
	}
	return total
}
