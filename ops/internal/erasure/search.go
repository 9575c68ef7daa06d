package erasure

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/relay"
)

// These limit the search for an erasure.
const (
	mostErasureSearches = 100 // without a scan: records for which it looks what they have caused
	mostSearchedEffects = 10  // without a scan: of one owner
	mostPendingRead     = 100 // outbox messages of one owner, among which it looks for some that are due
	mostPendingListed   = 3   // of those

	pageSize = 1_000 // of outbox messages
)

// add returns the node of a record. A new one is put below the jobs that it is named after.
func (p *planner) add(subject countersign.Subject, names []string) *node {
	if n := p.nodes[subject]; n != nil {
		return n
	}
	n := &node{subject: subject, names: names, match: matchOf(names, p.query.ID)}
	n.kind, _, _ = strings.Cut(string(subject), "/")
	p.nodes[subject] = n
	p.found = append(p.found, n)
	p.link(n, jobsNamedIn(names)...)
	return n
}

func (p *planner) link(n *node, above ...countersign.Subject) {
	for at, subject := range above {
		edges := p.below[subject]
		isKnown := slices.Contains(above[:at], subject) || (len(edges) > 0 && edges[len(edges)-1] == n)
		if subject != n.subject && !isKnown {
			p.below[subject] = append(edges, n)
		}
	}
}

// addSubject adds a record that is no job.
func (p *planner) addSubject(subject countersign.Subject) *node {
	n := p.add(subject, namesOfSubject(subject))
	n.isCause = false
	if n.kind == countersign.ScheduleSubject || n.kind == countersign.PartitionSubject {
		_, names, _ := subject.Parse() // the store has made it
		n.tenant = names[1]
	}
	return n
}

// addJobs adds those of some jobs that exist, in their order.
func (p *planner) addJobs(ctx context.Context, places []occurrence.ReadOccurrence) error {
	places = slices.DeleteFunc(slices.Clone(places), func(place occurrence.ReadOccurrence) bool { return p.nodes[record.JobSubject(place.ID)] != nil })
	for some := range slices.Chunk(places, record.MostOfOneRead) {
		jobs, err := readErasable(ctx, p.View, some)
		if err != nil {
			return err
		}
		for _, place := range some {
			if job, exists := jobs[place.ID]; exists && p.nodes[record.JobSubject(job.ID)] == nil {
				p.NotePlace(place)
				p.addJob(job)
			}
		}
	}
	return nil
}

func (p *planner) addJob(job inspect.ErasableJob) {
	n := p.add(record.JobSubject(job.ID), namesOfJob(job))
	n.job = &job
	n.tenant = job.Scope.Namespace
	if job.ID == p.query.ID {
		n.match = wholeMatch
	}
	if job.Schedule != "" {
		p.link(n, record.ScheduleSubject(job.Scope, job.Schedule))
	}
	if job.Cause == "" {
		return
	}
	p.link(n, append(jobsNamedIn(namesOfSubject(job.Cause)), job.Cause)...)
	if kind, names, _ := job.Cause.Parse(); kind == countersign.EffectSubject {
		p.link(n, record.OwnerSubject(names[0]))
	}
}

// findRoots adds the records that have the id, and after a scan also all that they may have caused.
func (p *planner) findRoots(ctx context.Context) error {
	scopes, err := p.Scopes(ctx)
	if err != nil {
		return err
	}
	id := p.query.ID
	found, err := p.Reader.FindJobs(ctx, scopes, id, p.Depth)
	if err != nil {
		return err
	}
	p.IsKeyPartial = found.IsPartial
	places := make([]occurrence.ReadOccurrence, len(found.Jobs))
	for at, o := range found.Jobs { // without the job kinds of that name
		places[at] = occurrence.ReadOccurrence{Scope: o.Scope, ID: o.ID}
	}
	own, err := p.FindJob(ctx, id)
	if err != nil {
		return err
	}
	if own != nil {
		places = append(places, *own)
	}
	if err := p.addJobs(ctx, places); err != nil {
		return err
	}
	named, err := p.addNamed(ctx, id, p.FindSchedules, p.FindPartitions)
	for _, n := range named {
		n.match = wholeMatch // also if its subject has only the hash of the id
	}
	if err != nil || !p.query.Scan {
		return err
	}
	return p.scan(ctx, scopes)
}

type finder = func(ctx context.Context, id string) ([]record.Item, error)

// addNamed adds the deliveries, messages and owners with an id, and what more finders return. Erasing a message also erases its
// provisional letter, so the deliveries come first.
func (p *planner) addNamed(ctx context.Context, id string, more ...finder) (named []*node, err error) {
	for _, find := range append([]finder{p.FindDeliveries, p.FindMessages, p.FindOwners}, more...) {
		items, err := find(ctx, id)
		if err != nil {
			return nil, err
		}
		for _, i := range items {
			named = append(named, p.addSubject(i.Subject))
		}
	}
	return named, nil
}

func (p *planner) scan(ctx context.Context, scopes []countersign.Scope) error {
	reader, ok := p.Reader.(inspect.ErasureReader)
	if !ok {
		return record.Unsupported(p.DB, "Scan")
	}
	jobs, others, err := reader.ScanNames(ctx, scopes, p.query.ID)
	if err != nil {
		return err
	}
	slices.Reverse(jobs) // see roots
	if err := p.addJobs(ctx, jobs); err != nil {
		return err
	}
	for _, subject := range others {
		n := p.addSubject(subject)
		// The scan has matched the id in a dead letter, which the key of its delivery need not have.
		if _, isCall := record.JobOfCall(record.Item{Subject: subject}); n.kind == countersign.DeliverySubject && !isCall {
			n.match = max(n.match, partMatch)
		}
	}
	for _, n := range p.found { // a cause can have the id, and be pruned or no record at all
		if n.job == nil || n.job.Cause == "" || p.nodes[n.job.Cause] != nil {
			continue
		}
		if names := namesOfSubject(n.job.Cause); matchOf(names, p.query.ID) != noMatch {
			p.add(n.job.Cause, names).isCause = true
		}
	}
	for _, n := range p.found {
		n.isScanned = true
	}
	return nil
}

// addEnded adds the jobs that an erasure has just ended, if they have run meanwhile.
func (p *planner) addEnded(ctx context.Context, ended []*node) error {
	places := make([]occurrence.ReadOccurrence, len(ended))
	for at, n := range ended {
		places[at] = occurrence.ReadOccurrence{Scope: n.job.Scope, ID: n.job.ID}
	}
	if err := p.addJobs(ctx, places); err != nil {
		return err
	}
	for _, before := range ended {
		if n := p.nodes[before.subject]; n != nil && n.job != nil {
			n.isFresh = n.job.Epoch != before.job.Epoch
		}
	}
	return nil
}

// findBelow adds the records that one has caused, and those that keep it from being erased.
func (p *planner) findBelow(ctx context.Context, n *node) error {
	_, names, _ := n.subject.Parse()
	switch {
	case n.isCause:
		return nil
	case n.kind == countersign.OwnerSubject && n.hasData:
		return p.findBelowOwner(ctx, n, names[0])
	case n.kind == countersign.ScheduleSubject && n.hasData:
		return p.findTicks(ctx, n, record.ScopeOf(names[0], names[1]), names[2])
	case n.until.IsZero():
		return nil
	case !p.maySearch():
		// Its erasure would cut the way to what it has caused. Once the others are erased, the next search gets this far.
		p.isPartial = p.isPartial || !n.needsErasure()
		if n.obstacle == "" {
			n.obstacle = obstacleUnsearched
		}
		return nil
	}
	if n.job != nil {
		if err := p.findBelowJob(ctx, n); err != nil {
			return err
		}
	}
	if err := p.findSentBy(ctx, n); err != nil {
		return err
	}
	if n.isScanned && !n.isFresh {
		return nil
	}
	isPartial, err := p.findCausedBy(ctx, n.subject, n.from, n.until)
	p.isPartial = p.isPartial || isPartial
	return err
}

func (p *planner) maySearch() bool {
	p.searches++
	return p.query.Scan || (p.searches <= mostErasureSearches && p.WorkLeft > 0)
}

func (p *planner) findCausedBy(ctx context.Context, cause countersign.Subject, from, until time.Time) (isPartial bool, err error) {
	found, err := p.FindCaused(ctx, inspect.FindCaused{Cause: cause, From: from, Until: until, Limit: occurrence.MaxPageLimit})
	if err != nil {
		return false, err
	}
	return found.IsPartial || len(found.Jobs) == occurrence.MaxPageLimit, p.addJobs(ctx, found.Jobs)
}

// findSentBy adds the outbox messages that have the id of a record as their key, and were sent while it was handled. Its story shows
// the same ones.
func (p *planner) findSentBy(ctx context.Context, n *node) error {
	if n.kind == countersign.EffectSubject {
		return nil
	}
	key := strings.TrimPrefix(n.ownID(), inspect.WithoutCaller(""))
	owner := reserved.OwnerOfKey(key)
	if key == "" || generatedID.MatchString(key) || durable.CheckOwner(owner) != nil || p.nodes[record.OwnerSubject(owner)] != nil {
		return nil
	}
	for req := (relay.ListEffects{Owner: owner, Limit: pageSize}); ; {
		page, err := p.DB.ListEffects(ctx, req)
		if err != nil {
			return err
		}
		for _, e := range page {
			req.After = e.Effect.ID
			if isBetween(e.RequestedAt, n.from, n.until) {
				sent := p.addSubject(countersign.NewSubject(countersign.EffectSubject, owner, e.Effect.ID))
				sent.from, sent.until = e.RequestedAt, e.ReceivedAt
				p.link(sent, n.subject)
			}
		}
		if len(page) < pageSize {
			return nil
		}
		if !p.query.Scan {
			p.isPartial = true
			return nil
		}
	}
}

// isBetween reports whether an outbox message was committed while a record was handled.
func isBetween(committed, from, until time.Time) bool {
	const clockError = 5 * time.Millisecond // a transaction estimates the time of a server again for each request
	return !committed.Before(from) && !committed.After(until.Add(clockError))
}

// findBelowJob adds what the handler of a job has stored under the job's id, its compensation, its children and its calls in doubt.
func (p *planner) findBelowJob(ctx context.Context, n *node) error {
	job := n.job.Occurrence
	if _, err := p.addNamed(ctx, job.ID); err != nil {
		return err
	}
	var places []occurrence.ReadOccurrence
	if !job.GivenUpAt.IsZero() {
		places = append(places, record.GiveUpOf(job))
	}
	if job.State != occurrence.Completed || n.isFlow() {
		whole, _, err := p.Reader.ReadJob(ctx, p.PlaceOf(job.ID))
		if err != nil {
			return err
		}
		if err := p.addCallsInDoubt(ctx, whole); err != nil {
			return err
		}
		for _, r := range whole.Receipts {
			n.stepTimes = append(n.stepTimes, r.RecordedAt)
		}
		if n.isFlow() {
			places = append(places, childrenOf(whole)...)
		}
	}
	return p.addJobs(ctx, places)
}

// childrenOf returns the children that the history of a flow names. If it is damaged, the store's erasure searches for the others.
func childrenOf(flow occurrence.Occurrence) (children []occurrence.ReadOccurrence) {
	history, _ := flowstore.Decode(flow.Receipts)
	for _, step := range history.Steps {
		if step.Child != nil {
			child := flowstore.Ref{Scope: flow.Scope, Name: step.Of, ID: jobstep.ChildID(flow.ID, step.Name)}
			children = append(children, occurrence.ReadOccurrence{Scope: flow.Scope, ID: child.Job()})
		}
	}
	return children
}

func (p *planner) addCallsInDoubt(ctx context.Context, job occurrence.Occurrence) error {
	var keys []string
	for _, r := range job.Receipts {
		if kind, name, _ := jobstep.Parse(r.Key.Effect); kind == jobstep.Call {
			_, key, _ := strings.Cut(jobstep.CallKey(job.ID, name), ":") // FindEvidence adds the scope
			keys = append(keys, key)
		}
	}
	for some := range slices.Chunk(keys, record.MostOfOneRead) {
		calls, err := p.DB.FindEvidence(ctx, some)
		if err != nil {
			return err
		}
		for _, call := range calls {
			if record.IsInDoubt(call) {
				p.addSubject(record.DeliverySubject(call.Key))
			}
		}
	}
	return nil
}

// findBelowOwner adds the first outbox messages that keep an owner from being erased, and the jobs that publishers have recorded.
func (p *planner) findBelowOwner(ctx context.Context, n *node, owner string) error {
	pending, err := p.DB.ReadPending(ctx, durable.ReadPending{Owner: owner, Limit: mostPendingRead})
	if err != nil {
		return err
	}
	due := slices.DeleteFunc(pending, func(e durable.Effect) bool { return e.NotBefore.After(p.Now) }) // the erasure discards the others
	for _, e := range due[:min(len(due), mostPendingListed)] {
		p.link(p.addSubject(countersign.NewSubject(countersign.EffectSubject, owner, e.ID)), n.subject)
	}
	if p.query.Scan {
		return nil
	}
	effects, err := p.DB.ListEffects(ctx, relay.ListEffects{Owner: owner, Limit: mostSearchedEffects})
	if err != nil {
		return err
	}
	for _, e := range effects { // the cause of such a job keeps the owner's name, so a later scan finds those that are missed here
		if e.Receipt == nil {
			continue
		}
		if !p.maySearch() {
			p.isPartial = true
			break
		}
		if _, err := p.findCausedBy(ctx, countersign.NewSubject(countersign.EffectSubject, owner, e.Effect.ID), e.RequestedAt, e.ReceivedAt); err != nil {
			return err
		}
	}
	return nil
}

// findTicks adds the jobs of a schedule. A store that can't find them refuses the erasure of the schedule.
func (p *planner) findTicks(ctx context.Context, schedule *node, scope countersign.Scope, id string) error {
	if _, canFind := p.Reader.(inspect.ErasureReader); !canFind || p.query.Scan {
		return nil
	}
	ids, isPartial, err := p.Reader.FindTicks(ctx, scope, occurrence.Schedule{ID: id}, p.Depth)
	if err != nil {
		return err
	}
	if isPartial { // its erasure would read all jobs of the queue, and take some that the plan lacks
		schedule.obstacle = obstacleManyJobs
	}
	places := make([]occurrence.ReadOccurrence, len(ids))
	for at, job := range ids {
		places[at] = occurrence.ReadOccurrence{Scope: scope, ID: job}
	}
	return p.addJobs(ctx, places)
}
