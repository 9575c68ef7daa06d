package flows

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func cancelFlowInItsOwnStep(w *flowWorld) {
	// withVerdict is code whose Tx writes a row, cancels its flow, and then returns verdict.
	withVerdict := func(verdict error) flowCode {
		return flowCode{order: func(f *flow.Run, id string) (string, error) {
			_ = reserve(f, w.store)
			_, err := flow.Tx(f, patientDB{w.store}, "check", func(ctx context.Context, tx session.OnceTx) (string, error) {
				if err := writeRow(ctx, tx, id, "fraud"); err != nil {
					return "", err
				}
				if err := cancelling(OrderFlow.Ref(id))(ctx, tx); err != nil {
					return "", err
				}
				return "", verdict
			})
			if err != nil && !flow.IsFinal(err) {
				return "", err
			}
			return ship(f, w.store, func() {})
		}}
	}
	ref := w.start("cancelled")
	w.work(withVerdict(nil))
	w.expectEnd(ref, "", flow.ErrCancelled)
	w.expectRows(ref, "stock", "fraud", "-stock")
	if state := w.job(ref).State; state != occurrence.Cancelled {
		w.Fatalf("the job of a flow that has cancelled itself is %s", state)
	}

	ref = w.start("rolled back")
	w.work(withVerdict(errDeclined))
	w.expectEnd(ref, "parcel", nil)
	w.expectRows(ref, "stock", "parcel")
}

func cancelPollingFlow(w *flowWorld) {
	for id, answer := range map[string]error{"polls": occurrence.NotYet(time.Hour, errors.New("not in stock")), "is held": errors.New("down")} {
		ref := w.start(id)
		code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
			_ = reserve(f, w.store)
			return flow.Step(f, "ask", func(ctx context.Context, key string) (string, error) {
				_, _ = w.book("question")(ctx, key)
				return "", answer
			}, flow.Attempts(1))
		}}
		w.work(code)
		w.expectNotEnded(ref)
		w.must("cancel", cancelling(ref)(w.Context(), w.store))
		w.work(code)
		w.expectEnd(ref, "", flow.ErrCancelled)
		w.expectRows(ref, "stock", "-stock")
		w.expectBooked("question")
	}
}

// expectNotEnded wants Wait to say so when its time is over. It gives Wait more and more time, because a database that has not
// answered yet may be blamed.
func (w *flowWorld) expectNotEnded(ref flow.Ref[string]) {
	w.Helper()
	var err error
	for limit := 50 * time.Millisecond; limit < suite.Patience(w); limit *= 2 {
		ctx, cancel := context.WithTimeout(w.Context(), limit)
		_, err = ref.Wait(ctx, w.store)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, countersign.ErrRetryable) {
			break
		}
		if strings.Contains(err.Error(), "has not ended") && !strings.Contains(err.Error(), "database") {
			return
		}
	}
	w.Fatalf("want a retryable deadline error which says that the flow has not ended, got %v", err)
}
