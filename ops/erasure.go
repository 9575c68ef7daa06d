package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store"
)

// defaultErasureLimit is the default of [ErasureQuery].Limit.
const defaultErasureLimit = 5_000

// linkScanTimeout limits the scan with which [EraseAll] checks a plan that was made without one.
const linkScanTimeout = 10 * time.Second

// An ErasureQuery says whose records [PlanErasure] looks for. Only ID is required.
type ErasureQuery struct {
	ID string `json:"id"` // your id of the person, or of something of theirs, such as an order

	// Tenant limits the erasure to one namespace. Messages, owners and deliveries have none. They are then left alone, unless they
	// belong to a job of the tenant.
	Tenant string `json:"tenant,omitzero"`

	// Scan reads the names of all records, as [Scan] does, so its time grows with the store. It also finds names that have the id as a
	// part, such as "welcome-customer-7". Without it, only indexes are read, and [ErasurePlan].Unknown says what that can miss.
	Scan bool `json:"scan"`

	// Bounded keeps a search without Scan from growing with the finished jobs. For a unique key or a schedule it then looks at the last
	// 1,000 jobs of a kind in each state, and at those that were replaced under the key. If there are more, the plan IsPartial, or the
	// schedule has an Obstacle. [EraseAll] does not scan either, and keeps the jobs for which it would. Among many tenants it also
	// searches fewer records for what they have caused, and the others have an Obstacle. It has no effect with Scan.
	Bounded bool `json:"bounded,omitzero"`

	// WholeID leaves the names alone that have the id only as a part, as "jo.ann@example.com" has "ann@example.com".
	WholeID bool `json:"whole_id,omitzero"`

	// Limit is how many records the id may have. It stops an id such as "customer", which matches everybody. 0 is 5,000.
	Limit int `json:"limit,omitzero"`
}

func (q ErasureQuery) check() error {
	if q.Limit < 0 {
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	}
	return cmp.Or(countersign.CheckIdentity("id", q.ID), countersign.CheckText("tenant", q.Tenant, countersign.MaxIdentityBytes))
}

func (q ErasureQuery) limit() int { return cmp.Or(q.Limit, defaultErasureLimit) }

// An ErasurePlan lists the records that still have data of an id. It is the preview before an erasure, and the proof after it.
type ErasurePlan struct {
	ErasureQuery

	// Records are in the order of their erasure: each comes before the record that leads to it. Those that were erased before are left out.
	Records []ErasureRecord `json:"records"`

	// LeftAlone are records that the search has met, but that may belong to somebody else. Their Why says so. They are the first 100
	// that MayHaveData, and the first 100 others.
	LeftAlone []ErasureRecord `json:"left_alone,omitempty"`

	Warnings []string `json:"warnings,omitempty"` // why a person should read the records before they are erased, in sentences
	Unknown  []string `json:"unknown"`            // what the search can't find, in sentences
	Kept     []string `json:"kept"`               // what every erasure keeps, in sentences

	IsCut     bool   `json:"cut,omitzero"`     // the id has more records than the limit, so [EraseAll] refuses the plan
	IsPartial bool   `json:"partial,omitzero"` // the search has left out causes or jobs with a unique key: scan before the erasure
	Seen      string `json:"seen"`             // differs between two plans that would erase different records
}

// An ErasureRecord is a record of an [ErasurePlan]. The texts that it adds to the item never quote a payload or an error.
type ErasureRecord struct {
	Item
	Why         string `json:"why"`                  // how it is related to the id, in a sentence
	Consequence string `json:"consequence,omitzero"` // what its erasure does, in sentences
	Obstacle    string `json:"obstacle,omitzero"`    // why it can't be erased now, and what helps; empty if it can
	EndsWork    bool   `json:"ends_work,omitzero"`   // it is unfinished or open, and its erasure ends it for good

	// NeedsConfirmation says that only a part of a name links it to the id. [EraseAll] keeps it unless you confirm the plan.
	NeedsConfirmation bool `json:"needs_confirmation,omitzero"`

	// MayHaveData says that an outbox message was left alone although one of the records may have sent it. The erasure is then not complete.
	MayHaveData bool `json:"may_have_data,omitzero"`
}

// An ErasureOutcome says what [EraseAll] has done.
type ErasureOutcome struct {
	Erased    int  `json:"erased"`           // records, in this call
	IsStopped bool `json:"stopped,omitzero"` // progress has returned false, so there is more to do, and Remains is empty

	// IsComplete says that the search finds no more data of the id. Remains still says what was left alone, what that search can't
	// find, and what every erasure keeps.
	IsComplete bool `json:"complete"`

	// Caller is the job whose handler has called EraseAll, if the search has met it. It keeps its data, and the erasure can be complete
	// all the same. Remains.LeftAlone lists it, with the records that it needs, such as the children of a flow.
	Caller countersign.Subject `json:"caller,omitzero"`

	// Remains is the plan after the erasure. Each of its records has an Obstacle.
	Remains ErasurePlan `json:"remains"`
}

// PlanErasure finds the records that have an id, and all that they have caused: messages, deliveries and their dead letters, jobs and
// flows, schedules, owners, outbox messages and the errors of partitions. It changes nothing. Show the plan, and pass it to [EraseAll].
//
// "customer-7" never takes "customer-70", or a job kind or a handler with that name. Causes are only followed downwards, so the other
// jobs of a batch that has recorded one for this id are not taken either.
//
// White space around the id is removed, with a warning, unless a record has the id with it. A tenant that the store does not know, and
// the subject of a record in the place of an id, are a [*countersign.MalformedError].
//
// On a store that is not built on package engine, a scan is a [*store.UnsupportedError].
func PlanErasure(ctx context.Context, db store.Backend, q ErasureQuery) (ErasurePlan, error) {
	if err := check(ctx, db); err != nil {
		return ErasurePlan{}, err
	}
	p, err := searchTypedID(ctx, db, q)
	if err != nil {
		return ErasurePlan{}, err
	}
	if err := cmp.Or(p.checkTenant(ctx), p.refuseSubject(ctx)); err != nil {
		return ErasurePlan{}, err
	}
	plan, err := p.plan(ctx)
	if plan.ID != q.ID && len(plan.Records) > 0 {
		plan.Warnings = append(plan.Warnings, "No record has the id with the white space around it. These have it without.")
	}
	return plan, err
}

// EraseAll erases the records of a plan that have no Obstacle, and then looks again. Of d it needs only the Operator and the Reason, and
// of the plan's records only the Subject and the Obstacle. Each record gets an entry in the audit log.
//
// A name that has the id only as a part can be somebody else's, as "acme-north" is for "acme". Such records and what they have caused
// stay, with an Obstacle, unless you confirm the plan: set the Seen of d to that of the plan. Any other Seen is a
// [*countersign.MalformedError]. A job can erase an id that it has itself: pass its handler's context, and see [ErasureOutcome].Caller.
//
// It searches again before it begins, so the plan may be old. It touches no record that the plan lacks. A record also stays if it is the
// only link to one that stays, so that a later search finds both. For the same reason you can call EraseAll again after an error or a
// crash, with the same plan or a new one: it finds the rest, and does nothing twice.
//
// An erased job may no longer lead to the jobs that it has recorded. If a plan without Scan has such a job, EraseAll first scans, for at
// most 10 seconds. What only the scan finds remains, with the jobs that lead to it. If the scan takes longer, all such jobs remain.
//
// progress is called after each record with the number of erased ones, and can be nil. If it returns false, EraseAll stops.
//
// If the id has more records than the plan's limit, the error is a [*countersign.LimitError], and nothing is erased. After any other
// error, the outcome has the number of records that were erased until then.
func EraseAll(ctx context.Context, db store.Backend, d Decision, plan ErasurePlan, progress func(erased int) bool) (ErasureOutcome, error) {
	d.Action = cmp.Or(d.Action, Erase)
	if err := cmp.Or(check(ctx, db), plan.check(), d.checkErasure(plan)); err != nil {
		return ErasureOutcome{}, err
	}
	isConfirmed := d.Seen != ""
	d.Seen = "" // it is not that of a record
	first, err := newPlanner(ctx, db, plan.ErasureQuery, nil)
	if err != nil {
		return ErasureOutcome{}, err
	}
	p, err := first.protectLinks(ctx)
	if err != nil {
		return ErasureOutcome{}, err
	}
	plan.IsPartial = plan.IsPartial && p == first // else a scan has closed the gaps
	if plan.IsCut || p.isCut {
		limit := int64(plan.limit())
		return ErasureOutcome{}, &countersign.LimitError{Field: "the part of the erasure that was read", Unit: "items", Limit: limit, Actual: limit + 1}
	}
	run := &erasureRun{planner: p, first: first, decision: d, failures: map[countersign.Subject]error{}}
	run.keepOthers(plan, isConfirmed)
	if err := run.eraseInOrder(ctx, progress); err != nil || run.outcome.IsStopped {
		return run.outcome, err
	}
	err = run.lookAgain(ctx, plan)
	return run.outcome, err
}

// protectLinks returns a planner whose erasure hides nothing from a later scan: one that has scanned, or p with more obstacles.
func (p *planner) protectLinks(ctx context.Context) (*planner, error) {
	_, canScan := p.reader.(inspect.ErasureReader)
	cutsLink := func(n *node) bool { return n.obstacle == "" && n.cutsLink(p.query.ID) }
	if p.query.Scan || p.isCut || !canScan || !slices.ContainsFunc(p.order, cutsLink) {
		return p, nil
	}
	if !p.query.Bounded {
		q := p.query
		q.Scan = true
		limited, cancel := context.WithTimeout(ctx, linkScanTimeout)
		defer cancel()
		scanned, err := newPlanner(limited, p.db, q, nil)
		if err == nil || limited.Err() == nil || ctx.Err() != nil {
			return scanned, err
		}
	}
	for _, n := range p.order {
		if cutsLink(n) {
			n.obstacle = obstacleUnscanned
		}
	}
	p.holdBack()
	return p, nil
}

func (d Decision) checkErasure(plan ErasurePlan) error {
	switch {
	case d.Action != Erase:
		return &countersign.MalformedError{Field: "action", Reason: "must be erase, or empty"}
	case d.DryRun:
		return &countersign.MalformedError{Field: "dry run", Reason: "is not needed: the plan says what would be done"}
	case d.Seen != "" && d.Seen != plan.Seen:
		return &countersign.MalformedError{Field: "seen", Reason: "is not that of the plan: read its records again, and confirm it by its Seen"}
	}
	d.Subject = ownerSubject("any") // so that a wrong operator is refused before the first record
	_, _, err := d.act()
	return cmp.Or(err, d.checkForAll(0))
}

// An erasureRun is one call of [EraseAll].
type erasureRun struct {
	*planner
	first    *planner // the search as the plan has made it; the other one can have scanned in addition
	decision Decision
	failures map[countersign.Subject]error // the store's refusals
	ended    []*node                       // jobs that the run has cancelled
	outcome  ErasureOutcome
}

// keepOthers keeps the records that the operator has not agreed to.
func (r *erasureRun) keepOthers(plan ErasurePlan, isConfirmed bool) {
	isAgreed := map[countersign.Subject]bool{}
	for _, record := range plan.Records {
		isAgreed[record.Subject] = record.Obstacle == ""
	}
	for _, n := range r.order {
		switch {
		case !n.needsErasure() || n.obstacle != "":
		case !isAgreed[n.subject]:
			n.obstacle = obstacleNew
		case n.needsConfirmation() && !isConfirmed:
			n.obstacle = obstaclePart
		}
	}
	r.holdBack()
}

func (r *erasureRun) eraseInOrder(ctx context.Context, progress func(erased int) bool) error {
	for _, n := range r.order {
		r.holdBackOne(n) // the store can have refused a record below it
		if !n.needsErasure() || n.obstacle != "" || n.erasedWith != nil {
			continue
		}
		if r.outcome.IsStopped {
			return nil
		}
		err := r.erase(ctx, n)
		switch {
		case err == nil:
			r.noteErased(n)
		case isRefusal(err) || errors.Is(err, errors.ErrUnsupported):
			n.obstacle = obstacleRefused
			r.failures[n.subject] = err
		default:
			return err
		}
		r.outcome.IsStopped = progress != nil && !progress(r.outcome.Erased)
	}
	r.outcome.IsStopped = false // nothing was left out
	return nil
}

// erase erases one record. A job that has run since the search stays, because it can have recorded jobs to which only it leads.
func (r *erasureRun) erase(ctx context.Context, n *node) error {
	if n.job != nil && !hasEnded(n.job.Occurrence) {
		now, err := r.readJobHead(ctx, n.job.ID)
		if err != nil && !isGone(err) {
			return err
		}
		if err == nil && now.Epoch != n.job.Epoch {
			return &ChangedError{Subject: n.subject}
		}
	}
	d := r.decision
	d.Subject = n.subject
	err := r.do(ctx, d, nil)
	_, isUnknown := errors.AsType[*UnknownSubjectError](err)
	closed, isClosed := errors.AsType[*durable.ClosedError](err)
	if isUnknown || (isClosed && closed.ErasedBy != "") { // retention or another operator was faster
		return nil
	}
	return err
}

// noteErased counts a record, and the jobs that the store has erased with it.
func (r *erasureRun) noteErased(n *node) {
	r.outcome.Erased++
	if n.job != nil && !hasEnded(n.job.Occurrence) {
		r.ended = append(r.ended, n)
	}
	for _, below := range n.taken {
		if below.erasedWith == n {
			r.noteErased(below)
		}
	}
}

// lookAgain completes the outcome. A worker can have claimed a job just before its erasure, so the search also starts from those jobs.
func (r *erasureRun) lookAgain(ctx context.Context, preview ErasurePlan) error {
	p, err := newPlanner(ctx, r.db, r.query, r.ended)
	if err != nil {
		return err
	}
	remains, err := p.plan(ctx)
	if err != nil {
		return err
	}
	for at := range remains.Records {
		record := &remains.Records[at]
		failure := r.failures[record.Subject]
		_, hasChanged := errors.AsType[*ChangedError](failure)
		before := r.nodes[record.Subject]
		switch {
		case record.Obstacle != "":
		case before != nil && (before.obstacle == obstacleUnscanned || before.obstacle == obstaclePart || before.isHeldBack):
			record.Obstacle = before.obstacle
		case before != nil && r.first.nodes[record.Subject] == nil:
			record.Obstacle = obstacleScanned
		case failure != nil && !hasChanged:
			record.Obstacle = obstacleRefused
			record.Error = failure.Error()
		default:
			record.Obstacle = obstacleNew
		}
	}
	unattributed, err := r.unattributedRecords(ctx) // the preview lacks them if it had no scan
	if err != nil {
		return err
	}
	for _, record := range slices.Concat(unattributed, preview.LeftAlone) { // the erased records no longer lead to them
		if !slices.ContainsFunc(remains.LeftAlone, func(other ErasureRecord) bool { return other.Subject == record.Subject }) {
			remains.LeftAlone = append(remains.LeftAlone, record)
		}
	}
	// The erased records no longer lead to where the earlier searches have stopped.
	gaps := r.gaps()
	if preview.IsPartial && len(gaps) == 0 && !remains.IsPartial {
		gaps = []string{unknownEarlier}
	}
	for _, gap := range gaps {
		remains.IsPartial = true
		if !slices.Contains(remains.Unknown, gap) {
			remains.Unknown = append(remains.Unknown, gap)
		}
	}
	remains.Warnings = nil
	r.outcome.Remains = remains
	r.outcome.Caller = cmp.Or(r.caller, p.caller)
	isUncertain := slices.ContainsFunc(remains.LeftAlone, func(record ErasureRecord) bool { return record.MayHaveData })
	r.outcome.IsComplete = len(remains.Records) == 0 && !remains.IsCut && !remains.IsPartial && !isUncertain
	return nil
}
