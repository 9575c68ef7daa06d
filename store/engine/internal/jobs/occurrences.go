package jobs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/countersign/countersign/trigger"
)

// Queues implements [trigger.Store], [occurrence.Queue] and [occurrence.Operations]. A nil *Queues
// behaves like a closed store.
type Queues struct {
	db         driver.Driver
	batcher    *txn.Batcher[*queueRequest]
	settlement *countersign.Settlement // of a transaction, or nil
	changed    func(notice string)     // called after a change
	telemetry  countersign.Telemetry   // or nil
	sealer     *seal.Sealer
	shared     *txn.Shared
	cache      *Cache
	host       jobhost.Host // the jobs that workers run on this handle
}

// New returns the job queues of a handle.
func New(h *txn.Handle, cache *Cache, sealer *seal.Sealer) *Queues {
	return &Queues{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, executeQueues(h.Rows)),
		settlement: h.Settlement,
		changed:    h.Changed,
		telemetry:  h.Telemetry,
		sealer:     sealer,
		shared:     h.Shared,
		cache:      cache,
	}
}

func (q *Queues) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, q == nil, err)
}

// queueNotice wakes those who wait for work in an event store.
func queueNotice(eventStore string) string { return "queue\x1f" + eventStore }

// A queueRequest records occurrences, or settles one. Each record has its own result.
type queueRequest struct {
	group.Ticket
	scope   countersign.Scope
	cause   countersign.Subject // of the records
	trace   string
	records []queuerules.Prepared
	results []occurrence.Recorded

	id     [32]byte // of the occurrence to settle
	number uint64   // of that occurrence, if it is known
	op     string
	settle func(i queuerules.Item, s occurrence.Settings, now time.Time) (queuerules.Decision, error)
	result occurrence.Settled
	act    occurrence.Act // of an operator, or zero

	txn.Outcome
}

func (r *queueRequest) LockName() string {
	if r.records != nil {
		return r.records[0].ID
	}
	return string(r.id[:])
}

// Bytes implements [group.Member].
func (r *queueRequest) Bytes() (n int) {
	for _, p := range r.records {
		n += len(p.Payload)
	}
	return n
}

// UnknownOutcome implements [group.Member].
func (r *queueRequest) UnknownOutcome(err error) error {
	return &occurrence.UnknownOutcomeError{Op: r.op, Err: err}
}

// manyRecords is from when on records gain nothing by sharing a transaction with others.
const manyRecords = 100

// execute carries out a request. If ctx can end, the request must share no memory with the caller.
func (q *Queues) execute(ctx context.Context, r *queueRequest) error {
	carryOut := q.batcher.Execute
	if len(r.records) > manyRecords && q.batcher.IsRemote() {
		carryOut = q.batcher.ExecuteAlone // a server writes several of these at the same time
	}
	err := carryOut(ctx, r)
	lost, isLost := errors.AsType[*occurrence.LeaseLostError](err)
	givenBack := isLost && lost.State == occurrence.Cancelled
	if (givenBack || err == nil && r.Writes()) && r.op != "renew" {
		q.changed(queueNotice(r.scope.EventStore))
	}
	if err == nil && r.op == "cancel" {
		q.changed(cancelNotice(r.scope.EventStore))
	}
	return err
}

// errTriggerChanged says that a record was checked with an older revision of its trigger.
var errTriggerChanged = errors.New("engine: a trigger has changed")

// RecordOccurrences implements [occurrence.Queue].
func (q *Queues) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) (all []occurrence.Recorded, err error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	if q.telemetry != nil {
		var end func(bool, error)
		ctx, end = telemetry.Begin(ctx, q.telemetry, countersign.Operation{Name: countersign.RecordJobs, Kind: req.Records[0].Trigger})
		defer func() {
			if err != nil {
				end(false, err)
			} else {
				end(all[0].AlreadyRecorded, all[0].Err)
			}
		}()
	}
	return q.recordAll(ctx, req, false)
}

// triggersOf returns the triggers that records need. A malformed record causes no read. To find that
// out parses its payload, so it is done only if the trigger is not cached.
func (q *Queues) triggersOf(req occurrence.RecordOccurrences, ticks bool) (ids []string) {
	for _, record := range req.Records {
		if slices.Contains(ids, record.Trigger) {
			continue
		}
		q.cache.mu.Lock()
		_, cached := q.cache.triggers[triggerKey{req.Scope.EventStore, record.Trigger}]
		q.cache.mu.Unlock()
		if cached || ticks || record.Check() == nil {
			ids = append(ids, record.Trigger)
		}
	}
	return ids
}

// recordAll records occurrences, also those of schedules.
func (q *Queues) recordAll(ctx context.Context, req occurrence.RecordOccurrences, ticks bool) ([]occurrence.Recorded, error) {
	for n := 1; ; n++ {
		ids := q.triggersOf(req, ticks)
		triggers, err := q.compiled(ctx, req.Scope.EventStore, ids)
		if err != nil {
			return nil, err
		}
		results := make([]occurrence.Recorded, len(req.Records))
		r := &queueRequest{scope: req.Scope, op: "record", cause: countersign.CauseOf(ctx), trace: telemetry.Trace(ctx, q.telemetry)}
		var batch jsonschema.Batch // the records share its limits
		var places []int           // of what is sent to the database
		for i, record := range req.Records {
			t := triggers[record.Trigger]
			p := queuerules.Prepare(req.Scope, record, batch.Bind(t.schema), t.revision, ticks)
			if p.Malformed() {
				results[i].Err = p.Err
				continue
			}
			if ctx.Done() != nil {
				p.Payload = bytes.Clone(p.Payload) // the caller may return before the store has written it
			}
			r.records, places = append(r.records, p), append(places, i)
		}
		if len(places) > 0 {
			err = q.execute(ctx, r)
		}
		switch {
		case err == nil:
			for n, i := range places {
				if results[i] = r.results[n]; results[i].Err == nil {
					results[i].Settlement = q.settlement
				}
			}
			return results, nil
		case !errors.Is(err, errTriggerChanged): // don't read r here: a group may still write it
			return nil, err
		case n == txn.DefinitionAttempts:
			return nil, &store.UnavailableError{Reason: "the triggers keep changing", Err: err}
		}
		q.cache.forgetTriggers(req.Scope.EventStore, ids)
	}
}

func (q *Queues) settle(ctx context.Context, op string, scope countersign.Scope, id string, number uint64, rule func(queuerules.Item, occurrence.Settings, time.Time) (queuerules.Decision, error)) (occurrence.Settled, error) {
	return q.settleFor(ctx, occurrence.Act{}, op, scope, id, number, rule)
}

// settleFor settles an occurrence for an operator.
func (q *Queues) settleFor(ctx context.Context, by occurrence.Act, op string, scope countersign.Scope, id string, number uint64, rule func(queuerules.Item, occurrence.Settings, time.Time) (queuerules.Decision, error)) (occurrence.Settled, error) {
	r := &queueRequest{scope: scope, op: op, id: schema.IDOf(id), number: number, settle: rule, act: by}
	if err := q.execute(ctx, r); err != nil {
		return occurrence.Settled{}, err
	}
	r.result.Settlement = q.settlement
	return r.result, nil
}

// RenewLease implements [occurrence.Queue].
func (q *Queues) RenewLease(ctx context.Context, req occurrence.RenewLease) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settle(ctx, "renew", req.Scope, req.Lease.ID, req.Lease.Number, func(i queuerules.Item, _ occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideRenew(i, req, now)
	})
}

// CompleteOccurrence implements [occurrence.Queue].
func (q *Queues) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settle(ctx, "complete", req.Scope, req.Lease.ID, req.Lease.Number, func(i queuerules.Item, _ occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideComplete(i, req, now)
	})
}

// FailOccurrence implements [occurrence.Queue].
func (q *Queues) FailOccurrence(ctx context.Context, req occurrence.FailOccurrence) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settle(ctx, "fail", req.Scope, req.Lease.ID, req.Lease.Number, func(i queuerules.Item, s occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideFail(i, req, s.AttemptLimit, now)
	})
}

// ReleaseOccurrence implements [occurrence.Queue].
func (q *Queues) ReleaseOccurrence(ctx context.Context, req occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settle(ctx, "release", req.Scope, req.Lease.ID, req.Lease.Number, func(i queuerules.Item, s occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideRelease(i, req, s.AttemptLimit, now)
	})
}

// RetryQuarantined implements [occurrence.Operations].
func (q *Queues) RetryQuarantined(ctx context.Context, req occurrence.RetryQuarantined) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settleFor(ctx, occurrence.Act{Operator: req.Operator, Reason: req.Reason}, "retry", req.Scope, req.ID, 0, func(i queuerules.Item, _ occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideRetry(i, req, now)
	})
}

// CancelOccurrence implements [occurrence.Operations].
func (q *Queues) CancelOccurrence(ctx context.Context, req occurrence.CancelOccurrence) (occurrence.Settled, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settled{}, err
	}
	return q.settleFor(ctx, occurrence.Act{Operator: req.Operator, Reason: req.Reason}, "cancel", req.Scope, req.ID, 0, func(i queuerules.Item, _ occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		return queuerules.DecideCancel(i, req, now)
	})
}

// A queueBatch is requests that are decided one after another and written together.
type queueBatch struct {
	rows      *txn.RowCache
	requests  []*queueRequest
	queues    map[countersign.Scope]*openQueue
	revisions map[triggerKey]uint32
}

// An openQueue is a queue that requests are about to change.
type openQueue struct {
	key   int64 // 0 if the queue doesn't exist
	last  uint64
	lanes map[string]*openLane
	items map[[32]byte]*openItem
	known map[[32]byte]schema.IDRow // of those that records ask for
}

type openLane struct {
	schema.QueueTriggerRow
	exists bool
}

type openItem struct {
	queuerules.Item
	exists bool // in the database
	dirty  bool
}

func executeQueues(known *txn.RowCache) txn.ExecuteFunc[*queueRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*queueRequest) error {
		b := &queueBatch{rows: known, requests: requests}
		keys := map[countersign.Scope]int64{}
		for _, r := range requests {
			if keys[r.scope] == 0 {
				keys[r.scope], _ = txn.RecallKey(known, schema.QueueByScope, schema.QueueRow{Scope: r.scope})
			}
		}
		for known := false; !known; { // again if the keys were not known, or are those of a dropped namespace
			var err error
			if known, err = b.read(ctx, tx, keys); err != nil {
				return err
			}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		now = eventrules.Microseconds(now)
		for _, r := range requests {
			r.Err, r.HasWrites, r.results = nil, false, nil
			if r.records != nil {
				b.record(r, now)
			} else {
				b.settle(r, now)
			}
		}
		return b.write(ctx, tx, now)
	}
}

// read reads what the requests depend on. keys are those of the queues, as far as they are known. If one
// is wrong, read corrects it and returns false.
func (b *queueBatch) read(ctx context.Context, tx driver.Tx, keys map[countersign.Scope]int64) (ok bool, err error) {
	queues, lanes, last := schema.QueueByScope.Find(), laneByTrigger.Find(), lastOccurrence.Find()
	settled, ids, revisions := lockOccurrence.Find(), numberByID.Find(), newestRevision.Find()
	last.Limit, revisions.Limit = 1, 1 // of each look-up
	b.queues, b.revisions = map[countersign.Scope]*openQueue{}, map[triggerKey]uint32{}
	scopes := map[int64]countersign.Scope{}
	type idKey struct {
		queue int64
		id    [32]byte
	}
	asked := make(map[any]bool, len(b.requests))
	first := func(key any) bool {
		defer func() { asked[key] = true }()
		return !asked[key]
	}
	for _, r := range b.requests {
		key := keys[r.scope]
		if b.queues[r.scope] == nil {
			b.queues[r.scope] = &openQueue{key: key, lanes: map[string]*openLane{}, items: map[[32]byte]*openItem{}, known: map[[32]byte]schema.IDRow{}}
			scopes[key] = r.scope
			queues.Add(schema.QueueRow{Scope: r.scope})
		}
		switch {
		case r.settle == nil || key == 0:
		case r.number > 0 && first(occurrenceKey{key, r.number}):
			settled.Add(schema.OccurrenceRowAt(key, r.number))
		case r.number == 0 && first(idKey{key, r.id}):
			ids.Add(schema.IDRow{Queue: key, ID: r.id})
		}
	}
	for _, r := range b.requests {
		key := keys[r.scope]
		if r.records != nil && key != 0 && first(key) {
			last.Add(schema.OccurrenceRow{Queue: key})
		}
		for _, p := range r.records {
			id := schema.IDOf(p.ID)
			if t := (triggerKey{r.scope.EventStore, p.Trigger}); first(t) {
				revisions.Add(schema.TriggerRow{EventStore: t.eventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: t.id}}})
			}
			if key == 0 {
				continue
			}
			if first(schema.QueueTriggerKey{Queue: key, Trigger: p.Trigger}) {
				lanes.Add(schema.QueueTriggerRow{Queue: key, Trigger: p.Trigger})
			}
			if first(idKey{key, id}) {
				ids.Add(schema.IDRow{Queue: key, ID: id})
			}
		}
	}
	if err := tx.Read(ctx, &settled.Read, &queues.Read, &lanes.Read, &last.Read, &ids.Read, &revisions.Read); err != nil {
		return false, err
	}
	txn.Remember(b.rows, queues)
	actual := map[countersign.Scope]int64{}
	for row := range queues.Each {
		actual[row.Scope] = row.Key
	}
	ok = true
	for scope := range b.queues {
		if keys[scope] != actual[scope] {
			keys[scope], ok = actual[scope], false
		}
	}
	if !ok {
		return false, nil
	}
	for row := range last.Each {
		b.queues[scopes[row.Queue]].last = row.Number
	}
	for row := range revisions.Each {
		b.revisions[triggerKey{row.EventStore, row.ID}] = row.Revision
	}
	for row := range ids.Each {
		b.queues[scopes[row.Queue]].known[row.ID] = row
	}
	others := b.byID()
	if err := tx.Read(ctx, &others.Read); err != nil {
		return false, err
	}
	for _, read := range []*table.Read[schema.OccurrenceRow]{settled, others} {
		for row := range read.Each {
			i := &openItem{Item: row.ToItem(scopes[row.Queue]), exists: true}
			b.queues[i.Scope].items[schema.IDOf(i.ID)] = i
		}
	}
	for row := range lanes.Each {
		b.queues[scopes[row.Queue]].lanes[row.Trigger] = &openLane{row, true}
	}
	return true, b.readSettings(ctx, tx)
}

// byID returns the look-ups for occurrences to settle of which only the id was known.
func (b *queueBatch) byID() *table.Read[schema.OccurrenceRow] {
	read := lockOccurrence.Find()
	asked := map[schema.IDRow]bool{}
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		if row, ok := queue.known[r.id]; ok && r.settle != nil && r.number == 0 && !asked[row] {
			asked[row] = true
			read.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
		}
	}
	return read
}

// readSettings reads the settings of the triggers whose occurrences are settled, unless nobody has
// failed.
func (b *queueBatch) readSettings(ctx context.Context, tx driver.Tx) error {
	lanes := laneByTrigger.Find()
	scopes := map[int64]countersign.Scope{}
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		i := queue.items[r.id]
		if i == nil || r.op != "fail" && r.op != "release" || queue.lanes[i.Trigger] != nil {
			continue
		}
		queue.lanes[i.Trigger] = &openLane{exists: true}
		scopes[queue.key] = r.scope
		lanes.Add(schema.QueueTriggerRow{Queue: queue.key, Trigger: i.Trigger})
	}
	if lanes.LookUps.Len() == 0 {
		return nil
	}
	err := tx.Read(ctx, &lanes.Read)
	for row := range lanes.Each {
		b.queues[scopes[row.Queue]].lanes[row.Trigger] = &openLane{row, true}
	}
	return err
}

func (b *queueBatch) record(r *queueRequest, now time.Time) {
	queue := b.queues[r.scope]
	for _, p := range r.records {
		if b.revisions[triggerKey{r.scope.EventStore, p.Trigger}] != p.Revision {
			r.Err = errTriggerChanged
			return
		}
	}
	r.results = make([]occurrence.Recorded, len(r.records))
	for n, p := range r.records {
		id := schema.IDOf(p.ID)
		var existing *queuerules.Item
		if known, ok := queue.known[id]; ok {
			existing = &queuerules.Item{Sum: known.Sum, Occurrence: occurrence.Occurrence{Kind: occurrence.Kind(known.Kind)}}
		}
		added, result := queuerules.DecideRecord(existing, p.Revision, r.scope, p, now)
		if r.results[n] = result; added == nil {
			continue
		}
		queue.last = max(queue.last+1, numberAt(now))
		added.Number, added.Cause, added.Trace = queue.last, r.cause, r.trace
		queue.items[id] = &openItem{Item: *added, dirty: true}
		queue.known[id] = schema.IDRow{Queue: queue.key, ID: id, Number: added.Number, Sum: added.Sum, Kind: string(added.Kind)}
		if queue.lanes[p.Trigger] == nil {
			queue.lanes[p.Trigger] = &openLane{}
		}
		r.HasWrites = true
	}
}

// numberAt returns the least number that an occurrence gets at a time. Processes that record at
// different times choose different numbers. If two choose the same, one of them fails and looks again.
func numberAt(now time.Time) uint64 { return uint64(max(now.UnixMicro(), 0)) << 10 }

func (b *queueBatch) settle(r *queueRequest, now time.Time) {
	queue := b.queues[r.scope]
	i := queue.items[r.id]
	if i == nil {
		r.Err = &occurrence.UnknownOccurrenceError{ID: hex.EncodeToString(r.id[:])}
		return
	}
	var settings occurrence.Settings
	if lane := queue.lanes[i.Trigger]; lane != nil {
		settings = lane.Settings
	}
	d, err := r.settle(i.Item, queuerules.WithDefaults(settings), now)
	r.result, r.Err, r.HasWrites = d.Result, err, d.Writes
	if d.Writes {
		i.Item, i.dirty = d.Item, true
	}
}

// write writes what has changed.
func (b *queueBatch) write(ctx context.Context, tx driver.Tx, now time.Time) error {
	queues, lanes, added, ids := schema.QueueTable.Insert(), schema.QueueTriggerTable.Insert(), schema.OccurrenceTable.Insert(), schema.IDTable.Insert()
	moved, done := schema.OccurrenceTable.Update(moveOccurrence), schema.OccurrenceTable.Update(completeOccurrence)
	for scope, queue := range b.queues {
		var dirty []*openItem
		for _, i := range queue.items {
			if i.dirty {
				dirty = append(dirty, i)
			}
		}
		if len(dirty) == 0 {
			continue
		}
		if queue.key == 0 {
			queue.key = txn.NewKey(now)
			queues.Add(schema.QueueRow{Key: queue.key, Scope: scope})
		}
		slices.SortFunc(dirty, func(a, b *openItem) int { return cmp.Compare(a.Number, b.Number) })
		for n, i := range dirty {
			write := moved
			if i.State == occurrence.Completed {
				write = done
			}
			if !i.exists {
				write = added
				ids.Add(schema.IDRow{Queue: queue.key, ID: schema.IDOf(i.ID), Number: i.Number, Sum: i.Sum, Kind: string(i.Kind)})
			}
			write.Grow(len(dirty) - n)
			write.Add(schema.NewOccurrenceRow(queue.key, i.Item, now))
		}
		for name, lane := range queue.lanes {
			if !lane.exists {
				lanes.Add(schema.QueueTriggerRow{Queue: queue.key, Trigger: name})
			}
		}
		if slices.ContainsFunc(dirty, func(i *openItem) bool { return i.State == occurrence.Waiting || i.State == occurrence.Cancelled }) {
			tx.Notify(queueNotice(scope.EventStore)) // there can be something to claim, now or later
		}
		if slices.ContainsFunc(dirty, func(i *openItem) bool { return !i.HeldUntil.IsZero() }) {
			tx.Notify(cancelNotice(scope.EventStore))
		}
	}
	writes := []driver.Write{queues.Write, lanes.Write, added.Write, ids.Write, moved.Write, done.Write}
	for _, r := range b.requests {
		if r.act.Operator != "" && r.HasWrites {
			writes = append(writes, acts.Record(now, r.act.Operator, r.act.Reason, r.op, countersign.NewSubject(countersign.JobSubject, hex.EncodeToString(r.id[:]))))
		}
	}
	return tx.Write(ctx, writes...)
}
