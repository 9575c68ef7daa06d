package verify

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/storeid"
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
