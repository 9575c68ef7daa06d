package countersigntest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

var (
	Trial = flow.Define[string, string]("trial", flow.Options{})
	Paid  = flow.NewSignal[int]("paid")
)

// A Mailer is a fake of a provider that recognises a repeated request by its key.
type Mailer struct{ sent map[string]string }

func (m *Mailer) send(text string) func(context.Context, string) (bool, error) {
	return func(_ context.Context, key string) (bool, error) {
		m.sent[key] = text
		return true, nil
	}
}

// startTrial starts the flow that the examples test: after a free month, the user gets a mail, and has a week to pay.
func startTrial(t testing.TB, db occurrence.Recorder, worker *occurrence.Worker) (flow.Ref[string], *Mailer) {
	mailer := &Mailer{sent: map[string]string{}}
	Trial.Handle(worker, func(f *flow.Run, user string) (string, error) {
		if err := flow.Sleep(f, "free-month", 30*24*time.Hour); err != nil {
			return "", err
		}
		if _, err := flow.Step(f, "remind", mailer.send("Please pay, "+user)); err != nil {
			return "", err
		}
		_, err := Paid.Await(f, "payment", 7*24*time.Hour)
		if errors.Is(err, flow.ErrTimeout) {
			return "expired", nil
		}
		return "subscribed", err
	})
	trial, err := Trial.Start(t.Context(), db, "ann", nil)
	if err != nil {
		t.Fatal(err)
	}
	return trial, mailer
}

// The signal comes in time.
func ExampleDatabase_RunFlows() {
	test := countersigntest.Memory(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	trial, _ := startTrial(t, db, worker)

	waiting := test.RunFlows(worker) // a month passes
	fmt.Println(waiting[0].WaitsFor)

	fmt.Println(Paid.Send(t.Context(), db, trial, 999))
	test.FinishFlows(worker)
	fmt.Println(trial.Wait(t.Context(), db))
	// Output:
	// signal "paid" in step "payment"
	// <nil>
	// subscribed <nil>
}

// No signal comes, so the timeout fires.
func ExampleDatabase_FinishFlows() {
	test := countersigntest.Memory(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	trial, _ := startTrial(t, db, worker)

	test.FinishFlows(worker)
	fmt.Println(trial.Wait(t.Context(), db))
	// Output: expired <nil>
}

// The user cancels in the middle of the sleep.
func ExampleDatabase_RunFlowsFor() {
	test := countersigntest.Memory(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	trial, mailer := startTrial(t, db, worker)

	test.RunFlowsFor(worker, 10*24*time.Hour)
	fmt.Println(trial.Cancel(t.Context(), db, "not for me"))
	test.FinishFlows(worker)
	_, err := trial.Wait(t.Context(), db)
	fmt.Println(errors.Is(err, flow.ErrCancelled), len(mailer.sent), "mails")
	// Output:
	// <nil>
	// true 0 mails
}

// Wherever the process crashes, the user gets one mail.
func ExampleCrashFlows() {
	runs := 0
	countersigntest.CrashFlows(t, func(t testing.TB) (books any) {
		runs++
		test := countersigntest.Memory(t)
		db := test.Open()
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
		_, mailer := startTrial(t, db, worker)
		test.FinishFlows(worker)
		return mailer.sent
	})
	fmt.Println(runs, "runs")
	// Output: 8 runs
}
