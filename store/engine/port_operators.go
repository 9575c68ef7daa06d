package engine

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/importguard"
	"github.com/countersign/countersign/store/engine/internal/inspector/sizes"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/jobs/joberase"
	"github.com/countersign/countersign/store/engine/internal/labels"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/presence"
	"github.com/countersign/countersign/store/engine/internal/prune"
)

// This file has the part of the port that operators use. [inspect.Port] documents the methods.

func (o *operations) ReaderSource() (driver.Driver, inspect.ReceiptOpener) { return o.db, o.sealer }

func (o *operations) ReadTime(ctx context.Context) (time.Time, error) { return o.db.Now(ctx) }

func (o *operations) ListProcesses(
	ctx context.Context, now time.Time, after string,
) (page []inspect.Process, next string, err error) {
	return presence.List(ctx, o.db, now, after)
}

// ListSent implements [inspect.Port].
func (o *operations) ListSent(ctx context.Context) ([]inspect.Effect, error) {
	return outbox.ListSent(ctx, o.db)
}

func (o *operations) ErasePartition(ctx context.Context, key eventlog.ObserverKey, source string, act audit.Act) error {
	return events.ErasePartition(ctx, o.db, key, source, act)
}

func (o *operations) EraseOutboxMessage(ctx context.Context, owner, id string, act audit.Act) (found bool, err error) {
	return outbox.EraseMessage(ctx, o.db, owner, id, act)
}

func (o *operations) ChangeNamedLimit(ctx context.Context, req inspect.ChangeNamedLimit) (found bool, err error) {
	return jobs.ChangeNamedLimit(ctx, o.queues, req)
}

func (o *operations) CountBehind(ctx context.Context, effects []inspect.Effect) ([]inspect.Behind, error) {
	return outbox.CountBehind(ctx, o.db, effects)
}

func (o *operations) LowerPruneMarks(ctx context.Context, req inspect.LowerPruneMarks) ([]inspect.PruneMark, error) {
	return prune.LowerMarks(ctx, o.db, req)
}

// The following methods implement [inspect.Eraser], which documents the methods.

func (o *operations) StopJobs(ctx context.Context, scope countersign.Scope, refs []inspect.JobRef, operator, reason string) error {
	return jobs.StopAll(ctx, o.queues, scope, refs, operator, reason)
}

func (o *operations) DeleteJobs(ctx context.Context, scope countersign.Scope, refs []inspect.JobRef) error {
	return jobs.DeleteAll(ctx, o.queues, scope, refs)
}

func (o *operations) RejectEffects(ctx context.Context, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	return outbox.RejectAll(ctx, o.relays, effects)
}

func (o *operations) DeleteEffects(ctx context.Context, effects []inspect.EffectRef) error {
	return outbox.DeleteAll(ctx, o.relays, effects)
}

func (o *operations) EraseLimitKeys(ctx context.Context, req inspect.EraseLimitKeys) error {
	return joberase.EraseLimitKeys(ctx, o.db, req)
}

// The following methods implement [inspect.Labels], which documents the methods.

func (o *operations) ListLabelled(ctx context.Context, l datasubject.Label) ([]inspect.Labelled, error) {
	return labels.List(ctx, o.db, l)
}

func (o *operations) EraseLabelled(ctx context.Context, r inspect.Labelled, operator, reason string) (hadData bool, err error) {
	return labels.Erase(ctx, jobs.HandleOf(o.queues), r, operator, reason)
}

func (o *operations) CountUnlabelled(ctx context.Context) (map[inspect.Unlabelled]int, error) {
	return labels.CountUnlabelled(ctx, o.db)
}

// The following methods implement [inspect.NewJobs], which documents the methods.

func (o *operations) CountNewJobs(ctx context.Context) (inspect.NewJobCounts, error) {
	return ledger.CountNewJobs(ctx, o.db)
}

func (o *operations) ListNewJobs(ctx context.Context, req inspect.ListNewJobs) (rows []inspect.NewJob, next string, err error) {
	return ledger.ListNewJobs(ctx, o.db, req)
}

func (o *operations) ReadNewJobs(ctx context.Context, keys []string) (map[string]inspect.NewJob, error) {
	return ledger.ReadNewJobs(ctx, o.db, keys)
}

func (o *operations) DeleteNewJobs(ctx context.Context, keys []string) error {
	return ledger.DeleteNewJobs(ctx, o.ledger, keys)
}

func (o *operations) ReplayNewJob(ctx context.Context, key string, by deadletter.Operator) (found bool, err error) {
	replay, err := ledger.BeginReplay(ctx, o.ledger, key, by)
	if err != nil || replay == nil {
		return false, err
	}
	return jobs.RecordRefusedRow(ctx, o.queues, replay)
}

var (
	_ inspect.StorageReader = (*storePort)(nil)
	_ inspect.ForEverNoter  = (*storePort)(nil)
)

// prunedRecords has the names that operators see for the kinds of passes.
var prunedRecords = map[prune.Kind]inspect.RecordKind{
	prune.KindAnswers:  inspect.AnswerRecords,
	prune.KindInbox:    inspect.InboxRecords,
	prune.KindEffects:  inspect.OutboxRecords,
	prune.KindJobs:     inspect.JobRecords,
	prune.KindJobIDs:   inspect.JobIDRecords,
	prune.KindEvidence: inspect.EvidenceRecords,
}

// ReadPruning implements [inspect.StorageReader].
func (p *storePort) ReadPruning(ctx context.Context) ([]inspect.Pruning, error) {
	passes, err := prune.ReadProgress(ctx, p.db)
	if err != nil {
		return nil, err
	}
	var all []inspect.Pruning
	for _, pass := range passes {
		if kind, isShown := prunedRecords[pass.Kind]; isShown {
			all = append(all, inspect.Pruning{
				Kind: kind, Mode: pass.Mode, Keep: pass.Keep, Interval: pass.Interval,
				Ended: pass.Ended, Due: pass.Due, ConfirmedAt: pass.ConfirmedAt,
			})
		}
	}
	return all, nil
}

// NoteForEver implements [inspect.ForEverNoter].
func (p *storePort) NoteForEver(ctx context.Context, kinds ...inspect.RecordKind) error {
	var kept []prune.Kind
	for kind, shown := range prunedRecords {
		if slices.Contains(kinds, shown) {
			kept = append(kept, kind)
		}
	}
	return prune.NoteForEver(ctx, p.store.base.forInTx, kept) // the faults of a test are meant for the commits of the user's code
}

// ReadSizes implements [inspect.StorageReader].
func (p *storePort) ReadSizes(ctx context.Context) ([]inspect.Size, error) {
	return sizes.Read(ctx, p.db, p.store.base.sizer)
}

// FindOldSnapshot implements [inspect.StorageReader].
func (p *storePort) FindOldSnapshot(ctx context.Context) (*inspect.OldSnapshot, error) {
	finder := p.store.base.snapshotFinder
	if finder == nil {
		return nil, nil
	}
	return finder.FindOldSnapshot(ctx)
}

// The following methods implement the interface adminPort of package storeadmin, which documents them.

func (p *storePort) ImportTarget() *importguard.Target         { return &p.store.base.target }
func (p *storePort) IntegrityChecker() driver.IntegrityChecker { return p.store.base.checker }

func (p *storePort) HasOptimists() bool {
	optimists := p.store.base.handle.Optimists
	return optimists != nil && optimists.HasOptimists()
}
