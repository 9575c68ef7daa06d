package occurrence_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errUnknownCommit = &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: errors.New("the primary has stepped down")}

// A failingOver store does not know the outcome of its first transaction.
type failingOver struct {
	*memory.Store
	keepsCommit  bool
	transactions int
}

func (f *failingOver) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	f.transactions++
	if f.transactions > 1 {
		return f.Store.InTx(ctx, body)
	}
	_ = f.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		if err := body(ctx, tx); err != nil || f.keepsCommit {
			return err
		}
		return errors.New("rolled back")
	})
	return errUnknownCommit
}

func TestUnknownCommitOfHandleTxCostsNoAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		keepsCommit bool
		failure     error // of the handler
		runs, done  int
	}{
		"undone":                {runs: 2, done: 1},
		"committed":             {keepsCommit: true, runs: 1, done: 1},
		"another request's too": {failure: errUnknownCommit, runs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			job := occurrence.Define[int]("invoice", occurrence.JobOptions{Attempts: 1})
			w := newQuietWorker(db, countersign.Scope{})
			runs := 0
			occurrence.HandleTx(job, w, &failingOver{Store: db, keepsCommit: c.keepsCommit}, func(ctx context.Context, tx *memory.Tx, _ int, _ occurrence.Claimed) error {
				runs++
				_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(ctx, tx, 1, nil)
				return errors.Join(err, c.failure)
			})
			_, err := job.Record(t.Context(), db, 1, nil)
			require.NoError(t, err)
			assert.Len(t, countersigntest.Work(t, w).Done, c.done)
			assert.Equal(t, c.runs, runs)
			countersigntest.Jobs[int](t, db, "mail", c.done)
		})
	}
}
