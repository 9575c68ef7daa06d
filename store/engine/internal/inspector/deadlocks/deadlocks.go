package deadlocks

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A parent waits for the children that it awaits, and a flow waits for the earlier ones with its order key. Flows are deadlocked if
// these waits form a cycle. The search follows them backwards from some suspects, and reads no whole history:
//
//  1. For each flow that awaits children, it reads the children that wait behind its order key. Other flows behind that key have not
//     begun and have no parent, so nothing leads back to them.
//  2. For each child, it reads the parent, and the parent's step, which says whether the child is awaited.
//  3. It repeats both for the flows that it has found, and then looks for cycles among all of them.
//  4. It takes the flows out of the cycles that wait in a First which something else can end: see
//     [waitGraph.findClosedCycles].
//
// The reads share no snapshot. But each of these waits lasts until its flow ends or is cancelled, so a cycle that is found has existed.

// mostSearchedForCycles is after how many rows a search stops. It still reports the cycles that it has found by then.
const mostSearchedForCycles = 100_000

// waiterLimits are how many flows behind an order key the search reads in each round. Most keys need only the first.
var waiterLimits = []int{16, 1024, occurrence.MaxCount}

var (
	graphRowAt     = table.With(schema.OccurrenceAt, table.Show(waits.Columns+" idempotency_id"))
	behindOrderKey = table.With(jobqueue.FirstOfOrder, table.Show("queue_key number trigger_id order_key phase idempotency_id"))
)

// A waitGraph has flows, and who waits for whom.
type waitGraph struct {
	db     driver.Reader
	now    time.Time
	scopes map[int64]countersign.Scope

	nodes    map[jobqueue.JobKey]*waitNode
	unread   []*waitNode // whose waiters are not known yet
	rowsLeft int
}

type waitNode struct {
	row     schema.OccurrenceRow
	waiters []*waitNode

	awaitsChildren bool
	canGoOn        bool // although it waits for a flow in a cycle

	// These are for [cycleFinder].
	index, lowest int
	isOnStack     bool
}

// A Flow is a flow in a cycle.
type Flow struct {
	inspect.Deadlock
	Row schema.OccurrenceRow // with its trigger and its idempotency id
}

// Find returns deadlocked flows in the order of their recording. It finds each cycle that has one of the suspects, and reads
// nothing if there are none.
func Find(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, suspects []schema.OccurrenceRow, now time.Time) ([]Flow, error) {
	if len(suspects) == 0 {
		return nil, nil
	}
	g := &waitGraph{db: db, now: now, scopes: scopes, nodes: map[jobqueue.JobKey]*waitNode{}, rowsLeft: mostSearchedForCycles}
	if _, err := g.readFlows(ctx, suspects); err != nil {
		return nil, err
	}
	for len(g.unread) > 0 && g.rowsLeft > 0 {
		found := g.unread
		g.unread = nil
		if err := g.readWaiters(ctx, found); err != nil {
			return nil, err
		}
		if err := g.readParents(ctx, found); err != nil {
			return nil, err
		}
	}
	cycles, err := g.findClosedCycles(ctx)
	if err != nil {
		return nil, err
	}
	var all []Flow
	for _, cycle := range cycles {
		all = append(all, g.describe(cycle)...)
	}
	slices.SortFunc(all, func(a, b Flow) int { return jobqueue.CompareRecording(a.Row, b.Row) })
	return all, nil
}

// add returns the node of a row.
func (g *waitGraph) add(row schema.OccurrenceRow) *waitNode {
	node := g.nodes[jobqueue.KeyOf(row)]
	if node == nil {
		node = &waitNode{row: row, awaitsChildren: row.Phase <= schema.Delayed && waits.ReadOwnFacts(&row, g.now).Wait() == jobwait.Children}
		g.nodes[jobqueue.KeyOf(row)] = node
		g.unread = append(g.unread, node)
	}
	return node
}

// readFlows adds the flows at some places, as far as they still wait.
func (g *waitGraph) readFlows(ctx context.Context, places []schema.OccurrenceRow) (map[jobqueue.JobKey]*waitNode, error) {
	if len(places) == 0 {
		return nil, nil
	}
	read := table.Find(graphRowAt, places...)
	if err := g.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	g.rowsLeft -= len(places)
	found := map[jobqueue.JobKey]*waitNode{}
	for row := range read.Each {
		if row.Phase <= schema.Delayed {
			found[jobqueue.KeyOf(row)] = g.add(row)
		}
	}
	return found, nil
}

// An orderKey is an order key of a trigger.
type orderKey struct {
	trigger schema.QueueTriggerKey
	key     string
}

func orderKeyOf(row schema.OccurrenceRow) orderKey { return orderKey{row.QueueTrigger(), row.OrderKey} }

// readWaiters is step 1.
func (g *waitGraph) readWaiters(ctx context.Context, nodes []*waitNode) error {
	holders := slices.DeleteFunc(slices.Clone(nodes), func(n *waitNode) bool { return !n.awaitsChildren || n.row.OrderKey == "" })
	for _, limit := range waiterLimits {
		var cut []*waitNode
		for some := range slices.Chunk(holders, mostSearchedForCycles/limit) {
			if g.rowsLeft <= 0 {
				return nil
			}
			byKey, err := g.readBehind(ctx, some, limit)
			if err != nil {
				return err
			}
			for _, holder := range some {
				rows := byKey[orderKeyOf(holder.row)]
				if len(rows) == limit && limit < occurrence.MaxCount {
					cut = append(cut, holder)
					continue
				}
				for _, row := range rows {
					if _, _, isChild := jobstep.ParseChildID(row.IdempotencyID); isChild && row.Number > holder.row.Number {
						holder.waiters = append(holder.waiters, g.add(row))
					}
				}
			}
		}
		holders = cut
	}
	return nil
}

// readBehind returns the first ready flows with the order keys of some others. A child is ready from its start.
func (g *waitGraph) readBehind(ctx context.Context, holders []*waitNode, limit int) (map[orderKey][]schema.OccurrenceRow, error) {
	read := table.Find(behindOrderKey)
	read.Limit = limit
	byKey := map[orderKey][]schema.OccurrenceRow{}
	for _, holder := range holders {
		if _, isAsked := byKey[orderKeyOf(holder.row)]; !isAsked {
			byKey[orderKeyOf(holder.row)] = nil
			lookUp := holder.row
			lookUp.Phase = schema.Ready
			read.Add(lookUp)
		}
	}
	if err := g.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	g.rowsLeft -= read.Found.Len()
	for row := range read.Each {
		byKey[orderKeyOf(row)] = append(byKey[orderKeyOf(row)], row)
	}
	return byKey, nil
}

// A parentID names the parent of a child.
type parentID struct {
	queue int64
	id    [32]byte
}

// A childLink says where the parent of a child is, and the step that has started the child.
type childLink struct {
	child  *waitNode
	parent parentID
	step   receipt.Key
}

// readParents is step 2.
func (g *waitGraph) readParents(ctx context.Context, nodes []*waitNode) error {
	links := g.linksOf(nodes)
	if len(links) == 0 {
		return nil
	}
	ids := table.Find(jobqueue.PlaceByID)
	steps := table.Find(jobqueue.ReceiptByKey)
	numbers := map[parentID]uint64{}
	for _, link := range links {
		steps.Add(receipt.Receipt{Key: link.step})
		if _, isAsked := numbers[link.parent]; !isAsked {
			numbers[link.parent] = 0
			ids.Add(schema.IDRow{Queue: link.parent.queue, ID: link.parent.id})
		}
	}
	if err := g.db.Read(ctx, &ids.Read, &steps.Read); err != nil {
		return err
	}
	g.rowsLeft -= len(links)
	for row := range ids.Each {
		numbers[parentID{row.Queue, row.ID}] = row.Number
	}
	awaitedIn := map[receipt.Key]uint64{}
	for r := range steps.Each {
		if step, err := flowstore.DecodeStep(r); err == nil && step.Child != nil && step.Outcome == nil { // a damaged flow is held
			awaitedIn[r.Key] = step.Child.AwaitedIn
		}
	}
	parents, err := g.readFlows(ctx, jobqueue.PlacesOf(ids.Rows()))
	for _, link := range links {
		parent := parents[jobqueue.JobKey{Queue: link.parent.queue, Number: numbers[link.parent]}]
		if parent != nil && parent.awaitsChildren && awaitedIn[link.step] == parent.row.Epoch {
			link.child.waiters = append(link.child.waiters, parent)
		}
	}
	return err
}

// linksOf returns a link for each of the flows that is a child.
func (g *waitGraph) linksOf(nodes []*waitNode) []childLink {
	var links []childLink
	for _, n := range nodes {
		if parent, step, isChild := jobstep.ParseChildID(n.row.IdempotencyID); isChild {
			key := jobstep.Key(g.scopes[n.row.Queue], parent, jobstep.FlowStep, step)
			links = append(links, childLink{child: n, parent: parentID{n.row.Queue, schema.IDOf(parent)}, step: key})
		}
	}
	return links
}

// describe returns the flows of a cycle. They are in one queue, and one of them at least is a child behind an order key.
func (g *waitGraph) describe(cycle []*waitNode) []Flow {
	slices.SortFunc(cycle, func(a, b *waitNode) int { return cmp.Compare(a.row.Number, b.row.Number) })
	scope := g.scopes[cycle[0].row.Queue]
	deadlock := inspect.Deadlock{Flows: len(cycle)}
	for _, n := range cycle {
		if !n.awaitsChildren {
			deadlock.Unbegun = occurrence.ID(scope, n.row.Trigger, n.row.IdempotencyID)
		}
	}
	flows := make([]Flow, len(cycle))
	for i, n := range cycle {
		flows[i] = Flow{Deadlock: deadlock, Row: n.row}
	}
	return flows
}

// A cycleFinder is Tarjan's algorithm for strongly connected components.
type cycleFinder struct {
	visited int
	stack   []*waitNode
	cycles  [][]*waitNode
}

// findCycles returns the largest groups of flows in which each one waits for each other one.
func findCycles(nodes map[jobqueue.JobKey]*waitNode) [][]*waitNode {
	var f cycleFinder
	for _, n := range nodes {
		n.index = 0
	}
	for _, n := range nodes {
		if n.index == 0 && !n.canGoOn {
			f.visit(n)
		}
	}
	return f.cycles
}

func (f *cycleFinder) visit(n *waitNode) {
	f.visited++
	n.index = f.visited
	n.lowest = f.visited
	n.isOnStack = true
	first := len(f.stack)
	f.stack = append(f.stack, n)
	for _, waiter := range n.waiters {
		if waiter.index == 0 && !waiter.canGoOn {
			f.visit(waiter)
		}
		if waiter.isOnStack {
			n.lowest = min(n.lowest, waiter.lowest)
		}
	}
	if n.lowest < n.index {
		return
	}
	component := slices.Clone(f.stack[first:])
	f.stack = f.stack[:first]
	for _, member := range component {
		member.isOnStack = false
	}
	if len(component) > 1 {
		f.cycles = append(f.cycles, component)
	}
}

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
