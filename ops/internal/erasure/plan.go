package erasure

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/record"
)

// A planner decides what an erasure takes, and in which order.
//
// The records form a graph. Its roots have the id in a name, and an edge leads from a record to one that it has caused, or that is named
// after it. The planner walks it depth first, and reads what is below a record when it gets there.
//
// An erased job loses its keys and its cause, and these are the edges. So two rules keep all that is not erased findable, wherever a
// run ends:
//
//   - A record is erased after all that is below it.
//   - A record stays if it is needed to find one that stays: see [planner.holdBackOne].
type planner struct {
	*record.View
	query Query

	nodes map[countersign.Subject]*node
	found []*node                         // in the order in which they were found
	below map[countersign.Subject][]*node // the edges; their start need not be a node

	order     []*node // that were visited, each after those below it
	passed    []*node // that were met, and may be somebody else's
	records   int     // that need an erasure
	searches  int     // for what a record has caused
	isCut     bool
	isPartial bool

	callers []countersign.Subject // see [callersOf]
	caller  countersign.Subject   // the one that was met

	unattributed []*node // outbox messages that a taken record may have sent: see [planner.findSentMeanwhile]
}

// A node is a record in the graph of a [planner].
type node struct {
	subject   countersign.Subject
	kind      string
	names     []string
	match     match
	tenant    string
	job       *inspect.ErasableJob // nil for the other kinds
	isCause   bool                 // it is only known as the cause of a job, and is not read
	isFresh   bool                 // the erasure has just ended this job, so a scan can't find it by a key
	isScanned bool                 // a scan has found it, and so also all that it has caused

	// Reading the record sets these.
	isRead      bool
	item        record.Item // not of a job: those are read together
	hasData     bool
	from, until time.Time // when it was handled; until is zero if it never was

	stepTimes []time.Time // when the steps of a job were stored; not known for a completed one that is no flow

	// The walk sets these.
	isVisited        bool
	isTaken          bool
	isCertain        bool // see [planner.markCertain]
	isCaller         bool // see [planner.spare]
	why              string
	obstacle         string
	isBlockedByOther bool    // the obstacle is that of another record
	taken            []*node // those below it that were visited
	doubtful         []*node // those below it that were left alone, and may as well be the person's
	isIncluded       bool    // it belongs to the record above it
	erasedWith       *node   // the job whose erasure includes this one
	leadsTo          *node   // a record below it that stays, and that only it leads to
}

func (n *node) needsErasure() bool { return n.isTaken && n.hasData }

func (n *node) holdBack(format string, other *node) {
	n.obstacle = fmt.Sprintf(format, other.subject)
	n.isBlockedByOther = true
}

// ownID returns the application's id of a job, a message or a delivery.
func (n *node) ownID() string {
	if n.job != nil {
		return n.job.IdempotencyID
	}
	return n.names[0]
}

func (n *node) isFlow() bool { return n.job != nil && jobstep.IsFlow(n.job.Trigger) }

// includes reports whether the store erases a record below n together with n.
func (n *node) includes(below *node) bool {
	switch {
	case n.kind == countersign.ScheduleSubject:
		return below.job != nil && below.job.Schedule != ""
	case n.kind == countersign.OwnerSubject:
		return below.kind == countersign.EffectSubject
	case n.job == nil:
		return false
	case below.job == nil:
		return below.kind == countersign.MessageSubject || below.kind == countersign.DeliverySubject
	}
	parent, _, _ := jobstep.ParseChildID(below.job.IdempotencyID)
	return parent == n.job.ID || below.job.ID == record.GiveUpOf(n.job.Occurrence).ID
}

// isFoundAfterErasure reports whether a search for id still starts from the record when it is erased.
func (n *node) isFoundAfterErasure(id string) bool {
	if n.job != nil {
		return matchOf([]string{n.job.IdempotencyID}, id) != noMatch
	}
	return n.match != noMatch && n.kind == countersign.MessageSubject && n.item.State != record.StateFailing
}

// cutsLink reports whether its erasure hides from a later scan the jobs that it has caused.
func (n *node) cutsLink(id string) bool {
	return n.job != nil && n.needsErasure() && !n.until.IsZero() && !n.isFoundAfterErasure(id)
}

// isShared reports whether a job was only caused by the id, and has a unique key. Requests of others with that key are merged into it.
func (n *node) isShared() bool { return n.job != nil && n.match == noMatch && n.job.UniqueKey != "" }

// newPlanner searches and walks. ended are jobs that belong to the id although nothing leads to them any more.
func newPlanner(ctx context.Context, s record.Store, q Query, ended []*node) (*planner, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return nil, err
	}
	v.SetDepth(q.Bounded, q.Scan)
	p := &planner{View: v, query: q, callers: callersOf(ctx), nodes: map[countersign.Subject]*node{}, below: map[countersign.Subject][]*node{}}
	if err := p.findRoots(ctx); err != nil {
		return nil, err
	}
	if err := p.addEnded(ctx, ended); err != nil {
		return nil, err
	}
	for _, n := range p.roots() {
		if err := p.visit(ctx, n, nil); err != nil {
			return nil, err
		}
	}
	p.spareCaller()
	if err := p.findRemains(ctx); err != nil {
		return nil, err
	}
	p.markCertain()
	p.holdBack()
	return p, nil
}

// roots returns the records that have the id. The order of the jobs matters, and they were found with the latest first:
//
//   - Finished jobs come oldest first, because only the latest one has the entry that leads from a unique key to them all.
//   - Unfinished jobs come latest first, because the end of one lets the next one with its order key begin.
//   - Erased jobs come last, so that they don't use up the searches of the others.
func (p *planner) roots() []*node {
	var finished, others, erased []*node
	for _, n := range p.found {
		switch {
		case n.match == noMatch && !n.isFresh:
		case n.job != nil && n.job.IsErased:
			erased = append(erased, n)
		case n.job != nil && record.HasEnded(n.job.Occurrence):
			finished = append(finished, n)
		default:
			others = append(others, n)
		}
	}
	slices.Reverse(finished)
	return slices.Concat(finished, others, erased)
}

// visit walks a record and all below it. above is nil for a root.
func (p *planner) visit(ctx context.Context, n, above *node) error {
	if n.isVisited || p.isCut {
		return nil
	}
	if why, isDoubtful := p.whyOthers(n, above); why != "" {
		p.pass(n, why)
		if isDoubtful {
			above.doubtful = append(above.doubtful, n)
		}
		return nil
	}
	n.isVisited = true
	if err := p.readNode(ctx, n); err != nil {
		return err
	}
	if n.kind == countersign.ScheduleSubject && !n.hasData { // its jobs are roots themselves, if they have the id
		return nil
	}
	n.isTaken = p.query.Tenant == "" || n.tenant != "" || (above != nil && above.isTaken)
	n.why = whyTaken(n, above)
	n.isIncluded = above != nil && above.includes(n)
	if !n.isTaken { // but what it has caused can be the tenant's
		p.pass(n, "It belongs to no tenant.")
	}
	if n.needsErasure() {
		p.isCut = p.records == p.query.limit()
		if p.isCut {
			return nil
		}
		p.records++
	}
	if n.isShared() && !record.HasEnded(n.job.Occurrence) && n.obstacle == "" {
		n.obstacle = obstacleShared
	}
	if err := p.findBelow(ctx, n); err != nil {
		return err
	}
	for _, below := range p.below[n.subject] {
		if err := p.visit(ctx, below, n); err != nil {
			return err
		}
		if !below.isVisited {
			continue
		}
		n.taken = append(n.taken, below)
		// A child that is erased before its parent would wake that parent.
		if n.job != nil && below.job != nil && n.includes(below) && n.needsErasure() && below.needsErasure() {
			below.erasedWith = n
		}
	}
	p.order = append(p.order, n)
	return nil
}

// whyOthers says why a record may belong to somebody else, or returns "". isDoubtful says that nothing in its names tells whose it is.
func (p *planner) whyOthers(n, above *node) (why string, isDoubtful bool) {
	switch {
	case above != nil && above.includes(n):
		return "", false
	case p.query.Tenant != "" && n.tenant != "" && n.tenant != p.query.Tenant:
		return "It belongs to another tenant.", false
	case n.match == wholeMatch, n.isFresh:
		return "", false
	case n.match == partMatch && !p.query.WholeID:
		return "", false
	case above == nil:
		return "The id is only a part of its name.", false
	case n.match == noMatch && hasOtherID(n.names, p.query.ID):
		return fmt.Sprintf("It was caused by %s, but is named after another id of the same form.", above.subject), isBareID(p.query.ID)
	case above.isShared():
		return fmt.Sprintf("It was caused by %s, which has a unique key and so can have worked for others too.", above.subject), true
	}
	return "", false
}

func (p *planner) pass(n *node, why string) {
	n.why = why
	p.passed = append(p.passed, n)
}

// holdBack gives an obstacle to each record that must stay because another one does.
func (p *planner) holdBack() {
	for _, n := range p.order {
		p.holdBackOne(n)
	}
	for _, n := range slices.Backward(p.order) {
		if n.erasedWith != nil && n.erasedWith.obstacle != "" && n.obstacle == "" {
			n.holdBack("It is erased together with %s.", n.erasedWith)
		}
	}
}

// holdBackOne keeps a record whose erasure would include one that must stay, or would cut the way to it. Those below it come first.
func (p *planner) holdBackOne(n *node) {
	for _, below := range n.taken {
		stays := below.leadsTo
		if below.needsErasure() && below.obstacle != "" {
			stays = below
		}
		if stays == nil {
			continue
		}
		isIncluded := stays == below && n.includes(below)
		isOnlyLink := below.match == noMatch // else a search starts from there
		if isOnlyLink {
			n.leadsTo = stays
		}
		switch {
		case n.obstacle != "":
		case isIncluded:
			n.holdBack(obstacleIncludes, stays)
		case isOnlyLink && !n.isFoundAfterErasure(p.query.ID):
			n.holdBack("It stays until %s is erased, because only it leads there.", stays)
		}
	}
}

// mostLeftAlone limits [Plan].LeftAlone.
const mostLeftAlone = 100

func (p *planner) plan(ctx context.Context) (plan Plan, err error) {
	taken := slices.DeleteFunc(slices.Clone(p.order), func(n *node) bool { return !n.needsErasure() })
	var others []*node
	for _, n := range p.passed {
		if n.isTaken || slices.Contains(others, n) || slices.Contains(p.unattributed, n) {
			continue
		}
		if err := p.readNode(ctx, n); err != nil {
			return plan, err
		}
		if n.hasData {
			others = append(others, n)
		}
		if len(others) == mostLeftAlone {
			break
		}
	}
	plan = Plan{Query: p.query, IsCut: p.isCut, IsPartial: len(p.gaps()) > 0, Warnings: p.warnings(taken), Unknown: p.unknown(), Kept: keptByErasure()}
	plan.Records, err = p.recordsOf(ctx, taken)
	if err != nil {
		return Plan{}, err
	}
	plan.LeftAlone, err = p.recordsOf(ctx, others)
	if err != nil {
		return Plan{}, err
	}
	unattributed, err := p.unattributedRecords(ctx)
	if err != nil {
		return Plan{}, err
	}
	plan.LeftAlone = append(unattributed, plan.LeftAlone...)
	var erasable []string
	for _, n := range taken {
		if n.obstacle == "" {
			erasable = append(erasable, string(n.subject))
		}
	}
	slices.Sort(erasable)
	plan.Seen = record.Mark(string(record.Erase), strings.Join(erasable, "\n"))
	return plan, nil
}

func (p *planner) recordsOf(ctx context.Context, nodes []*node) ([]Record, error) {
	if err := p.readJobItems(ctx, nodes); err != nil {
		return nil, err
	}
	records := make([]Record, len(nodes))
	for at, n := range nodes {
		records[at] = Record{Item: n.item, Why: n.why}
		if n.isBlockedByOther { // none of its own actions helps
			records[at].Actions = nil
		}
		if n.isTaken {
			records[at].Obstacle = n.obstacle
			records[at].NeedsConfirmation = n.needsConfirmation() && n.obstacle == ""
			records[at].Consequence, records[at].EndsWork = consequenceOf(n)
		}
	}
	return records, nil
}
