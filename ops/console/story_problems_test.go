package console_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// assertOneCard checks the search for order-1, and the page of each of its jobs and calls.
func assertOneCard(t *testing.T, db *memory.Store) {
	t.Helper()
	found, err := ops.Locate(t.Context(), db, "order-1", ops.LocateOptions{})
	require.NoError(t, err)
	ann := newClient(t, db, "ann")
	pages := []page{ann.search("order-1")}
	for _, i := range found.Stories[0].Items {
		if kind, _, _ := i.Subject.Parse(); kind != countersign.TriggerSubject {
			pages = append(pages, ann.get("?page=story&subject="+url.QueryEscape(string(i.Subject))))
		}
	}
	for _, p := range pages {
		assert.Zero(t, strings.Count(p.html, "card concern"), p.text())
		assert.Equal(t, 1, strings.Count(p.text(), "the bank is away"), p.text())
		assert.LessOrEqual(t, strings.Count(strings.ToLower(p.text()), "nobody knows"), 1, p.text())
	}
}

func TestFailedCallHasOneCardOnEachPage(t *testing.T) {
	for name, failure := range map[string]error{
		"refused": errBankIsAway, "not done": flow.NotDone("the bank is away"), "in doubt": errors.New("the bank is away"),
	} {
		for _, format := range []string{"%w", "pay: %w", "%w: order 1"} {
			for _, isChild := range []bool{false, true} {
				t.Run(fmt.Sprint(name, " ", format, " ", isChild), func(t *testing.T) {
					db := countersigntest.Memory(t).Open()
					worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
					pay := flow.Define[bool, int]("pay", flow.Options{Attempts: 1})
					pay.Handle(worker, func(f *flow.Run, delegates bool) (int, error) {
						if delegates {
							child, _ := pay.StartChild(f, "part", false)
							return child.Wait(f, "parts")
						}
						_, err := flow.Call(f, "charge", func(context.Context, string) (int, error) { return 0, failure }, nil)
						return 0, fmt.Errorf(format, err)
					})
					_, err := pay.Start(t.Context(), db, isChild, &occurrence.RecordOptions{ID: "order-1"})
					require.NoError(t, err)
					for range 3 { // the parent, its child, and the parent again
						_, err = worker.RunDue(t.Context())
						require.NoError(t, err)
					}
					assertOneCard(t, db)
				})
			}
		}
	}
}

func TestDoubtOfAGateHasOneCardOnEachPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "charge", "order-1", 1))
		gate, err := ack.NewGate(db, ack.Contract{
			Version: 1, OperationScope: "pay", Effect: ack.ExternalWithoutLookup, Confirms: true,
			RequiredEffect: "a charge", EvidenceSource: "the bank", Reviewer: "ann",
			Retry: ack.RetryPolicy{AttemptLimit: 3, First: time.Minute}, Retention: ack.Retention{Redelivery: time.Hour},
		}, ack.Options{})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		err = gate.Run(ctx, ack.Jobs(db, countersign.DefaultScope(), "charge"), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, ack.Safe(errors.New("the bank is away"))
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assertOneCard(t, db)
	})
}
