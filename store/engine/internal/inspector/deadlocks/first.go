package deadlocks

import (
	"context"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A First needs only one of its sources. So it is deadlocked only if it has no time limit, and all its children are in its cycle. One
// with a signal among its sources awaits that signal, and is in no cycle to begin with.

// findClosedCycles returns the cycles that nothing but a cancellation ends. It reads nothing if the graph has no cycle.
func (g *waitGraph) findClosedCycles(ctx context.Context) ([][]*waitNode, error) {
	cycles := findCycles(g.nodes)
	firsts, err := g.readFirsts(ctx, cycles)
	if err != nil {
		return nil, err
	}
	for markOpenFirsts(cycles, firsts) { // each can break a cycle through a child of another First
		cycles = findCycles(g.nodes)
	}
	return cycles, nil
}

// readFirsts returns the waits of those flows in some cycles that wait in a First.
func (g *waitGraph) readFirsts(ctx context.Context, cycles [][]*waitNode) (map[*waitNode]*flowstore.Waiting, error) {
	heads := table.Find(jobqueue.ReceiptByKey)
	parents := map[string]*waitNode{}
	for _, cycle := range cycles {
		for _, n := range cycle {
			if n.awaitsChildren {
				job := n.row.ToItem(g.scopes[n.row.Queue])
				parents[job.ID] = n
				heads.Add(receipt.Receipt{Key: history.HeadKey(job.Scope, job.ID)})
			}
		}
	}
	if len(parents) == 0 {
		return nil, nil
	}
	err := g.db.Read(ctx, &heads.Read)
	firsts := map[*waitNode]*flowstore.Waiting{}
	for head := range heads.Each {
		parent := parents[head.Key.Occurrence]
		firsts[parent] = history.FirstOfHead(head, parent.row.Epoch)
	}
	return firsts, err
}

// markOpenFirsts marks the flows whose First can end without their cycle, and reports whether there were any.
func markOpenFirsts(cycles [][]*waitNode, firsts map[*waitNode]*flowstore.Waiting) (hasMarked bool) {
	for _, cycle := range cycles {
		awaited := map[*waitNode]int{} // how many flows of the cycle each one waits for
		for _, n := range cycle {
			for _, waiter := range n.waiters {
				awaited[waiter]++
			}
		}
		for _, n := range cycle {
			if first := firsts[n]; first != nil && (!first.Until.IsZero() || awaited[n] < first.Children) {
				n.canGoOn = true
				hasMarked = true
			}
		}
	}
	return hasMarked
}
