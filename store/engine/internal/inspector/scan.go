package inspector

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	jobNamesAfter      = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id order_key idempotency_id cause unique_key limit_key"))
	scheduleNamesAfter = table.NewQuery(schema.ScheduleTable, "queue_key", "schedule_id", table.Show("queue_key schedule_id limit_key"))
	answerNamesAfter   = table.NewQuery(schema.AnswerTable, "", "handler message_id", table.Show("handler message_id"))
	messageIDsAfter    = table.NewQuery(schema.MessageIDTable, "", "handler message_id", table.Show("handler message_id"))
	failureNamesAfter  = table.NewQuery(schema.FailureTable, "", "handler message_id", table.Show("handler message_id"))
	letterNamesAfter   = table.NewQuery(schema.LetterTable, "", "message_key", table.Show("message_key message_id"))
	ownerNamesAfter    = table.NewQuery(schema.OwnerTable, "", "owner_key", table.Show("owner_key owner_id mode moved"))
)

// A nameScan collects the records that have an id in one of their names, and what they have caused.
type nameScan struct {
	db      driver.Reader
	id      string
	found   []countersign.Subject
	isFound map[countersign.Subject]bool
	places  map[countersign.Subject]occurrence.ReadOccurrence // of the jobs among them
	err     error

	storeID      string
	knownIDs     map[string]bool           // of the outbox messages that the caller knows
	ownerKeys    map[int64]bool            // of the owners that were found
	isSent       map[schema.EffectKey]bool // the messages in sent
	sent         []inspect.SentMessage
	publications map[string]bool // the ids of those
	tenants      map[string]bool // of all outbox messages
}

func (s *nameScan) add(subject countersign.Subject) {
	if !s.isFound[subject] {
		s.isFound[subject] = true
		s.found = append(s.found, subject)
	}
}

func (s *nameScan) hasID(name string) bool {
	return inspect.HasPart(name, s.id) || inspect.HasCaller(name, s.id)
}

// isRelated reports whether a name has the id as a part, or the id of a job or of a publication that was found.
func (s *nameScan) isRelated(name string) bool { return s.hasID(name) || s.isNamedAfterFound(name) }

// isNamedAfterFound reports whether a name has the id of a job or of a publication that was found.
func (s *nameScan) isNamedAfterFound(name string) bool {
	for part := range strings.FieldsFuncSeq(name, inspect.IsSeparator) {
		if len(part) == idDigits && s.isFound[countersign.NewSubject(countersign.JobSubject, part)] {
			return true
		}
	}
	return s.hasPublication(name)
}

func (s *nameScan) hasPublication(name string) bool {
	return len(s.publications) > 0 && slices.ContainsFunc(inspect.UUIDsIn(name), func(id string) bool { return s.publications[id] })
}

// isCaused reports whether a cause was found, or is named after the id. Retention can have deleted its record.
func (s *nameScan) isCaused(cause countersign.Subject) bool {
	return s.isFound[cause] || slices.ContainsFunc(idsOfCause(cause), s.isRelated)
}

// scanRows visits the rows that a query finds after a row, unless the scan has failed before.
func scanRows[R any](ctx context.Context, s *nameScan, q *table.Query[R], after R, visit func(R)) {
	if s.err != nil {
		return
	}
	s.err = table.EachPage(ctx, s.db, q, after, func(page *table.Read[R]) error {
		for row := range page.Each {
			visit(row)
		}
		return nil
	})
}

// scanNames adds those of the rows whose name is wanted.
func scanNames[R any](ctx context.Context, s *nameScan, q *table.Query[R], after R, isWanted func(R) bool, subjectOf func(R) countersign.Subject) {
	scanRows(ctx, s, q, after, func(row R) {
		if isWanted(row) {
			s.add(subjectOf(row))
		}
	})
}

// Scan implements [inspect.Reader].
func (in *inspector) Scan(ctx context.Context, scopes []countersign.Scope, id string) ([]countersign.Subject, error) {
	s, err := in.scan(ctx, scopes, id, nil)
	if err != nil {
		return nil, err
	}
	s.copies(ctx)
	return s.found, s.err
}

// ScanNames implements [inspect.Reader].
func (in *inspector) ScanNames(ctx context.Context, scopes []countersign.Scope, id string, known []countersign.Subject) (inspect.Scanned, error) {
	s, err := in.scan(ctx, scopes, id, known)
	if err != nil {
		return inspect.Scanned{}, err
	}
	found := inspect.Scanned{Sent: s.sent, SendingTenants: s.tenants}
	for _, subject := range s.found {
		if place, isJob := s.places[subject]; isJob {
			found.Jobs = append(found.Jobs, place)
		} else if !strings.HasPrefix(string(subject), countersign.EffectSubject+"/") {
			found.Others = append(found.Others, subject)
		}
	}
	found.Copies = s.copies(ctx)
	return found, s.err
}

// scan looks at messages and deliveries first, because they have no causes. A job or an outbox message can be the cause of one that was
// read before it, so these are read until no more are found.
func (in *inspector) scan(ctx context.Context, scopes []countersign.Scope, id string, known []countersign.Subject) (*nameScan, error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	s := &nameScan{
		db: in.db, id: id, isFound: map[countersign.Subject]bool{}, places: map[countersign.Subject]occurrence.ReadOccurrence{},
		knownIDs: map[string]bool{}, ownerKeys: map[int64]bool{}, isSent: map[schema.EffectKey]bool{}, publications: map[string]bool{},
		tenants: map[string]bool{},
	}
	s.storeID, s.err = txn.ReadProperty(ctx, in.db, schema.PropertyByName, schema.IDProperty)
	for _, subject := range known {
		s.isFound[subject] = true
		if kind, names, _ := subject.Parse(); kind == countersign.EffectSubject {
			s.knownIDs[names[1]] = true
		}
	}
	s.messages(ctx, s.hasID)
	s.deliveries(ctx, s.hasID)
	for hasMore := true; hasMore; {
		for before := -1; before < len(s.found); {
			before = len(s.found)
			for _, queue := range queues {
				s.jobs(ctx, queue, in.scopes[queue])
			}
		}
		before := len(s.sent)
		s.owners(ctx)
		s.outbox(ctx)
		hasMore = before < len(s.sent)
	}
	for _, queue := range queues {
		s.schedules(ctx, queue, in.scopes[queue])
	}
	return s, s.err
}

// copies adds what handlers have stored under the ids of the jobs and publications, and returns it. A call is a part of its job.
func (s *nameScan) copies(ctx context.Context) []countersign.Subject {
	before := len(s.found)
	if len(s.publications)+len(s.places) > 0 {
		s.messages(ctx, s.isNamedAfterFound)
		s.deliveries(ctx, s.isNamedAfterFound)
	}
	copies := slices.DeleteFunc(s.found[before:], isCall)
	s.found = s.found[:before+len(copies)]
	return copies
}

func isCall(subject countersign.Subject) bool {
	kind, names, err := subject.Parse()
	return err == nil && kind == countersign.DeliverySubject && strings.HasPrefix(names[0], jobstep.CallPrefix)
}

func (s *nameScan) jobs(ctx context.Context, queue int64, scope countersign.Scope) {
	scanRows(ctx, s, jobNamesAfter, schema.OccurrenceRowAt(queue, 0), func(r schema.OccurrenceRow) {
		id := r.IdempotencyID
		if schedule, isTick := inspect.ScheduleOfTick(id); isTick { // the parts of its time are nobody's id
			id = schedule
		}
		if s.isCaused(r.Cause) || slices.ContainsFunc([]string{id, r.UniqueKey, r.OrderKey, r.LimitKey}, s.isRelated) {
			place := occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, r.Trigger, r.IdempotencyID)}
			subject := countersign.NewSubject(countersign.JobSubject, place.ID)
			s.places[subject] = place
			s.add(subject)
		}
	})
}

func (s *nameScan) schedules(ctx context.Context, queue int64, scope countersign.Scope) {
	scanNames(ctx, s, scheduleNamesAfter, schema.ScheduleRow{Queue: queue},
		func(r schema.ScheduleRow) bool { return s.hasID(r.ID) || s.hasID(r.LimitKey) },
		func(r schema.ScheduleRow) countersign.Subject {
			return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, r.ID)
		})
}

// idsOfCause returns the last name of a subject, and for an effect also its owner. An application can set any other text as a cause.
func idsOfCause(cause countersign.Subject) []string {
	if cause == "" {
		return nil
	}
	kind, names, err := cause.Parse()
	switch {
	case err != nil:
		return []string{string(cause)}
	case kind == countersign.EffectSubject:
		return names
	}
	return names[len(names)-1:]
}

func (s *nameScan) owners(ctx context.Context) {
	scanRows(ctx, s, ownerNamesAfter, schema.OwnerRow{Key: math.MinInt64}, func(r schema.OwnerRow) {
		if s.hasID(r.ID) || r.IsReserved() && s.isRelated(r.ID) {
			s.ownerKeys[r.Key] = true
			s.add(countersign.NewSubject(countersign.OwnerSubject, r.ID))
		}
	})
}

func (s *nameScan) messages(ctx context.Context, isWanted func(name string) bool) {
	scanNames(ctx, s, answerNamesAfter, schema.AnswerRow{},
		func(r schema.AnswerRow) bool { return isWanted(r.ID) },
		func(r schema.AnswerRow) countersign.Subject {
			return countersign.NewSubject(countersign.MessageSubject, r.Handler, r.ID)
		})
	scanNames(ctx, s, messageIDsAfter, schema.MessageIDRow{},
		func(r schema.MessageIDRow) bool { return isWanted(r.ID) },
		func(r schema.MessageIDRow) countersign.Subject {
			return countersign.NewSubject(countersign.MessageSubject, r.Handler, r.ID)
		})
	scanNames(ctx, s, failureNamesAfter, deadletter.Failure{},
		func(r deadletter.Failure) bool { return isWanted(r.ID) },
		func(r deadletter.Failure) countersign.Subject {
			return countersign.NewSubject(countersign.MessageSubject, r.Handler, r.ID)
		})
}

func (s *nameScan) deliveries(ctx context.Context, isWanted func(name string) bool) {
	withoutScope := func(key string) string { return key[strings.Index(key, ":")+1:] }
	subjectOf := func(key string) countersign.Subject { return countersign.NewSubject(countersign.DeliverySubject, key) }
	scanNames(ctx, s, keysAfter, schema.EvidenceRow{},
		func(r schema.EvidenceRow) bool { return isWanted(withoutScope(r.Key)) },
		func(r schema.EvidenceRow) countersign.Subject { return subjectOf(r.Key) })
	scanNames(ctx, s, refusedAfter, schema.RefusedRow{},
		func(r schema.RefusedRow) bool { return isWanted(withoutScope(r.Key)) },
		func(r schema.RefusedRow) countersign.Subject { return subjectOf(r.Key) })
	scanNames(ctx, s, letterNamesAfter, deadletter.Head{},
		func(r deadletter.Head) bool { return isWanted(r.MessageID) },
		func(r deadletter.Head) countersign.Subject { return subjectOf(r.Key) })
}

// payloadBytesAtOnce ends a read of payloads, because a page of the largest ones would not fit into memory.
const payloadBytesAtOnce = 1 << 20

var (
	scannedEffectsAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id",
		table.Show("owner_key effect_id not_before phase committed_at "+schema.OriginColumns))
	effectPayloads = table.With(schema.EffectByID, table.MaxBytes(payloadBytesAtOnce))
	stepNamesAfter = table.NewQuery(schema.EffectReceiptTable, "", "event_store namespace occurrence effect", table.Show("event_store namespace occurrence effect"))
	jobPhaseAt     = table.With(schema.OccurrenceAt, table.Show("queue_key number phase"))
)

func sentMessageOf(owner string, r schema.EffectRow) inspect.SentMessage {
	return inspect.SentMessage{
		Owner: owner, ID: r.ID, Origin: r.Origin, CommittedAt: r.CommittedAt, NotBefore: r.NotBefore,
		IsPending: r.Phase != 0, IsParked: r.Phase == schema.EffectParked,
	}
}

// outbox finds the messages of the owners that were found, and single ones under keys that other people can share.
func (s *nameScan) outbox(ctx context.Context) {
	if s.err != nil {
		return
	}
	isNumber := strings.Trim(s.id, "0123456789") == "" // many owners number their effects
	s.err = table.EachPage(ctx, s.db, scannedEffectsAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		rows := slices.DeleteFunc(page.Rows(), func(r schema.EffectRow) bool {
			s.tenants[r.Origin.Tenant] = true
			isWanted := s.ownerKeys[r.Owner] || s.isCaused(r.Origin.Cause) || s.isRelated(r.ID) || s.knownIDs[r.ID]
			return !isWanted || s.isSent[r.Key()]
		})
		owners, err := schema.OwnersOf(ctx, s.db, ownerNames, rows)
		for _, row := range rows {
			owner := owners[row.Owner].ID
			isKnown := s.isFound[countersign.NewSubject(countersign.EffectSubject, owner, row.ID)]
			isNamed := s.isNamedAfterFound(row.ID) || s.hasID(row.ID) && (reserved.IsOwner(owner) || !isNumber)
			if owner != "" && (isKnown || isNamed || s.ownerKeys[row.Owner] || s.isCaused(row.Origin.Cause)) {
				s.addSent(owner, row)
			}
		}
		return err
	})
}

func (s *nameScan) addSent(owner string, row schema.EffectRow) {
	m := sentMessageOf(owner, row)
	m.Publication = relayrules.PublicationID(s.storeID, owner, row.ID)
	s.sent = append(s.sent, m)
	s.isSent[row.Key()] = true
	s.publications[m.Publication] = true
	if !s.ownerKeys[row.Owner] { // else the owner stands for it
		s.add(m.Subject())
	}
}

// ScanUnlinked implements [inspect.Reader].
func (in *inspector) ScanUnlinked(ctx context.Context, scopes []countersign.Scope, visit func(inspect.UnlinkedMessage)) error {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return err
	}
	return table.EachPage(ctx, in.db, scannedEffectsAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		rows := page.Rows()
		phases, err := in.readSenders(ctx, queues, rows)
		if err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(r schema.EffectRow) bool {
			job, isJob := sendingJob(r.Origin.Cause)
			phase, isStored := phases[job]
			hasLostLink := isJob && (!isStored || phase > schema.Pruned)
			return r.Origin.Cause != "" && !hasLostLink
		})
		owners, err := schema.OwnersOf(ctx, in.db, ownerNames, rows)
		if err != nil {
			return err
		}
		return in.readPayloads(ctx, rows, func(r schema.EffectRow) {
			if owner := owners[r.Owner].ID; owner != "" {
				visit(inspect.UnlinkedMessage{SentMessage: sentMessageOf(owner, r), Payload: r.Payload.Bytes})
			}
		})
	})
}

// sendingJob returns the id of the job that a cause is, or whose call it is.
func sendingJob(cause countersign.Subject) (id [32]byte, isJob bool) {
	kind, names, err := cause.Parse()
	switch {
	case err != nil:
	case kind == countersign.JobSubject && len(names[0]) == idDigits: // an application can set any cause
		return schema.IDOf(names[0]), true
	case kind == countersign.DeliverySubject:
		if job, _, isCall := jobstep.ParseCallKey(names[0]); isCall {
			return schema.IDOf(job), true
		}
	}
	return id, false
}

// readSenders returns the phases of the jobs that have caused some effects and are still stored, by their ids. It looks for a job
// in the tenant of its effect, and only then everywhere, because a job can name another tenant.
func (in *inspector) readSenders(ctx context.Context, queues []int64, effects []schema.EffectRow) (map[[32]byte]schema.Phase, error) {
	tenants := map[[32]byte]string{} // by job
	for _, row := range effects {
		if job, isJob := sendingJob(row.Origin.Cause); isJob {
			tenants[job] = row.Origin.Tenant
		}
	}
	phases := map[[32]byte]schema.Phase{}
	for _, isOwnTenant := range []bool{true, false} {
		var ids []schema.IDRow
		for job, tenant := range tenants {
			_, isFound := phases[job]
			for _, queue := range queues {
				if !isFound && isOwnTenant == (in.scopes[queue].Namespace == tenant) {
					ids = append(ids, schema.IDRow{Queue: queue, ID: job})
				}
			}
		}
		for some := range slices.Chunk(ids, table.PageRows) {
			if err := in.readPhases(ctx, some, phases); err != nil {
				return nil, err
			}
		}
	}
	return phases, nil
}

// readPhases adds the phases of those of some jobs that exist.
func (in *inspector) readPhases(ctx context.Context, wanted []schema.IDRow, phases map[[32]byte]schema.Phase) error {
	ids := table.Find(jobqueue.PlaceByID, wanted...)
	if err := in.db.Read(ctx, &ids.Read); err != nil {
		return err
	}
	jobs := table.Find(jobPhaseAt, jobqueue.PlacesOf(ids.Rows())...)
	if err := in.db.Read(ctx, &jobs.Read); err != nil {
		return err
	}
	idAt := map[schema.IDRow][32]byte{}
	for id := range ids.Each {
		idAt[schema.IDRow{Queue: id.Queue, Number: id.Number}] = id.ID
	}
	for job := range jobs.Each {
		phases[idAt[schema.IDRow{Queue: job.Queue, Number: job.Number}]] = job.Phase
	}
	return nil
}

// readPayloads visits the whole rows of those of some effects that still exist.
func (in *inspector) readPayloads(ctx context.Context, unread []schema.EffectRow, visit func(schema.EffectRow)) error {
	for len(unread) > 0 {
		rows := table.Find(effectPayloads, unread...)
		if err := in.db.Read(ctx, &rows.Read); err != nil {
			return err
		}
		isRead := map[schema.EffectKey]bool{}
		for row := range rows.Each {
			isRead[row.Key()] = true
			visit(row)
		}
		if !rows.Read.Cut() {
			break
		}
		unread = slices.DeleteFunc(unread, func(r schema.EffectRow) bool { return isRead[r.Key()] })
	}
	return nil
}

// ScanSteps implements [inspect.Reader].
func (in *inspector) ScanSteps(ctx context.Context, id string) (steps []receipt.Key, err error) {
	err = table.EachPage(ctx, in.db, stepNamesAfter, receipt.Receipt{}, func(page *table.Read[receipt.Receipt]) error {
		for row := range page.Each {
			kind, key, _ := jobstep.Parse(row.Key.Effect)
			_, name := flowstore.ParseStepKey(key) // the number of a round is nobody's id
			canHaveResult := kind == jobstep.Result || kind == jobstep.FlowStep
			if canHaveResult && inspect.HasPart(name, id) && jobstep.IsStep(row.Key) {
				steps = append(steps, row.Key)
			}
		}
		return nil
	})
	return steps, err
}
