package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// The user was deleted before their job ran, which needs nobody's attention.
func ExampleDiscard() {
	ctx := context.Background()
	db := memory.New()
	errNoUser := errors.New("the user was deleted")
	greet := func(context.Context, string) error { return errNoUser }

	welcome := occurrence.Define[string]("welcome", occurrence.JobOptions{})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	welcome.Handle(worker, func(ctx context.Context, user string, _ occurrence.Claimed) error {
		err := greet(ctx, user)
		if errors.Is(err, errNoUser) {
			return occurrence.Discard(err) // the job ends without a retry and without an alert
		}
		return err
	})

	recorded, err := welcome.Record(ctx, db, "ann", nil)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := worker.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	job, err := welcome.Ref(recorded.ID).Read(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s: %s\n", job.State, job.LastError)
	// Output: cancelled: the user was deleted
}

// A middleware reports the job that has failed, and not the one that only waits.
func ExampleIsFailure() {
	ctx := context.Background()
	db := memory.New()
	report := func(kind string, err error) { fmt.Printf("%s: %v\n", kind, err) } // stands for your error tracker

	reportFailures := func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			err := next(ctx, job)
			isStopped := errors.Is(ctx.Err(), context.Canceled) // by a shutdown or a cancellation
			if occurrence.IsFailure(err) && !isStopped {
				report(job.Trigger, err)
			}
			return err
		}
	}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{
		Middleware: []func(occurrence.Handler) occurrence.Handler{reportFailures},
		Logger:     slog.New(slog.DiscardHandler),
	})

	export := occurrence.Define[string]("export", occurrence.JobOptions{Attempts: 1})
	export.Handle(worker, func(_ context.Context, file string, _ occurrence.Claimed) error {
		if file == "unfinished.csv" {
			return occurrence.Snooze(time.Hour)
		}
		return errors.New("the disk is full")
	})
	if _, err := export.RecordAll(ctx, db, []string{"unfinished.csv", "large.csv"}, nil); err != nil {
		log.Fatal(err)
	}
	if _, err := worker.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: export: the disk is full
}
