package console_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestProblemOfAFlowHasOneCardAndItsStepsHaveBars(t *testing.T) {
	away := ack.Safe(errors.New("the bank is away"))
	for state, c := range map[string]struct {
		err      error
		attempts int
		doubts   int
	}{
		"is in doubt": {away, 1, 1},
		"is held":     {ack.NotDone(away), 1, 0},
		"is retrying": {ack.NotDone(away), 5, 0},
		"has failed":  {errBankIsAway, 1, 0},
	} {
		clock := countersigntest.Memory(t)
		db := clock.Open()
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
		checkout := flow.Define[int, int]("checkout", flow.Options{Attempts: c.attempts})
		taking := func(d time.Duration, err error) func(context.Context, string) (int, error) {
			return func(context.Context, string) (int, error) {
				clock.Advance(d)
				return 0, err
			}
		}
		checkout.Handle(worker, func(f *flow.Run, _ int) (int, error) {
			_, _ = flow.Step(f, "check", taking(time.Second, nil))
			return flow.Call(f, "charge", taking(3*time.Second, c.err), nil)
		})
		_, err := checkout.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "order-1"})
		require.NoError(t, err)
		_, err = worker.RunDue(t.Context())
		require.NoError(t, err)

		found := newClient(t, db, "ann").search("order-1")
		for _, p := range []page{found, found.click("flow:checkout order-1")} {
			assert.Contains(t, p.text(), state)
			assert.Equal(t, 1, strings.Count(p.text(), "the bank is away"), p.text())
			assert.Equal(t, c.doubts, strings.Count(strings.ToLower(p.text()), "nobody knows"), p.text())
			assert.False(t, strings.Contains(p.html, "card concern"), p.text())
			requireInOrder(t, p.main(), `<rect x="0.0%" width="25.0%"`, `<rect x="25.0%" width="75.0%"`)
		}
	}
}

var errBankIsAway = flow.NewError("the bank is away")

func TestLimitOfTheSearchIsAFootnote(t *testing.T) {
	db := memory.New()
	_, err := once.Do(t.Context(), db, once.Message{Handler: "import", ID: "march"}, func(ctx context.Context, tx *memory.Tx) (_ int, err error) {
		for n := range 120 {
			err = errors.Join(err, tx.Record(ctx, "row", fmt.Sprint(n), n))
		}
		return 0, err
	})
	require.NoError(t, err)
	found := newClient(t, db, "ann").search("march")
	assert.Regexp(t, `</section>\s*<p class="footnote">Not all records`, found.html, "it is outside the card")
	assert.Equal(t, 1, strings.Count(found.html, "Not all records"))
}
