package verify

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/prune"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/storeid"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// storeID verifies that the store has the id which it has used. A store that has sent nothing needs none.
func (v *verifier) storeID(ctx context.Context) error {
	err := storeid.Check(ctx, v.db)
	if errors.Is(err, storeid.ErrLost) {
		v.wrong(0, "store_id", "store", "%s", storeid.ErrLost.Reason)
		return nil
	}
	return err
}

// property verifies a property of the store.
func (v *verifier) property(row schema.PropertyRow) {
	v.watermark(row)
	v.worker(row)
	v.replayMark(row)
	v.latestRefusal(row)
	v.kindPause(row)
}

// kindPause verifies a property of the store, if it is the pause of a job kind for new tenants.
func (v *verifier) kindPause(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, jobqueue.KindPausePrefix) {
		return
	}
	v.looked()
	p, err := jobqueue.DecodeKindPause(row)
	isOwn := row.Name == jobqueue.KindPauseProperty(jobqueue.TriggerKey{EventStore: p.EventStore, ID: p.Trigger})
	if err != nil || !isOwn || p.Operator == "" || p.Since.IsZero() {
		v.wrong(0, "trigger_settings", fmt.Sprintf("property %q", row.Name), "it is not the pause of its job kind")
	}
}

// worker verifies a property of the store, if it is the row of a remote worker or of a process.
func (v *verifier) worker(row schema.PropertyRow) {
	if !schema.IsWorkerProperty(row.Name) {
		return
	}
	v.looked()
	w := schema.DecodeWorker(row.Value)
	what := fmt.Sprintf("property %q", row.Name)
	switch {
	case w.SeenAt.IsZero():
		v.wrong(0, "worker_record", what, "it is not the record of a worker")
	case schema.WorkerProperty(w.Scope(), w.Name) != row.Name:
		v.wrong(0, "worker_record", what, "it is that of another worker, %q", w.Name)
	case strings.HasPrefix(row.Name, schema.ProcessesPrefix()) != (w.Process != nil):
		v.wrong(0, "worker_record", what, "it mixes up a process and a remote worker")
	}
}

// subjectKey verifies a row of the key store.
func (v *verifier) subjectKey(r schema.KeyRow) {
	v.looked()
	what := fmt.Sprintf("key of subject %q", r.Subject)
	switch isDestroyed := !r.DestroyedAt.IsZero(); {
	case isDestroyed && len(r.Key) > 0:
		v.wrong(0, "subject_key", what, "it was destroyed, and is still stored")
	case !isDestroyed && len(r.Key) == 0:
		v.wrong(0, "subject_key", what, "it is missing, and was not destroyed")
	}
}

// readTimes reads what the marks of pruning are compared with.
func (v *verifier) readTimes(ctx context.Context) error {
	lowered, err := txn.ReadProperty(ctx, v.db, schema.PropertyByName, prune.LoweredProperty)
	if err != nil {
		return err
	}
	v.loweredFrom, _ = time.Parse(time.RFC3339Nano, lowered) // zero if there is none
	v.now, err = v.db.Now(ctx)
	return err
}

// pruneMark verifies the time up to which the records of a handler, an owner or a scope were pruned.
func (v *verifier) pruneMark(key int64, record string, through time.Time) {
	if clockjump.IsAhead(through, v.now) {
		v.wrong(key, "pruned_in_future", record, "its records count as pruned until %s, so new messages are refused: "+
			"check the database's clock, and run countersign repair-retention", through.UTC().Format(time.RFC3339))
	}
}

// labels finds those by which no erasure would find their records. A label whose record is gone only waits for retention.
func (v *verifier) labels(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.LabelTable, func(row schema.LabelRow) {
		v.looked()
		what := fmt.Sprintf("data subject of the %s %q %q %q", row.Kind, row.A, row.B, row.C)
		if row.Label == (datasubject.Label{}) || !datasubject.IsHash(row.Subject) || !datasubject.IsHash(row.Tenant) {
			v.wrong(0, "data_subject", what, "it has no valid hash, so no erasure finds the record")
		} else if !hasHashOfKey(row) {
			v.wrong(0, "data_subject", what, "it has not the hash that its key stands for, so an erasure misses the record or takes it by mistake")
		}
	})
}

// hasHashOfKey reports whether the label that says whose an owner or a schedule is has exactly one hash, of the right sort.
func hasHashOfKey(row schema.LabelRow) bool {
	switch {
	case row.LabelledKey == schema.OwnerTenantKey(row.A):
		return row.Subject == ""
	case row.LabelledKey == schema.OwnerSubjectKey(row.A), row.Kind == inspect.LabelledSchedule:
		return row.Tenant == ""
	}
	return row.Kind != inspect.LabelledOwner
}
