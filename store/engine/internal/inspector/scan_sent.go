package inspector

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/receipt"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
