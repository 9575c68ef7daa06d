package main

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// declinedFor is for how many minutes the payment provider has been declining every renewal.
const declinedFor = 14

const renewalsPerMinute = 2

var (
	sendReminder      = occurrence.Define[struct{}]("send-reminder", occurrence.JobOptions{})
	renewSubscription = flow.Define[struct{}, struct{}]("renew-subscription", flow.Options{})
	errDeclined       = flow.NewError("the card was declined")
)

// A pastClock is some minutes behind the real one.
type pastClock struct{ minutes atomic.Int64 }

// Now implements [countersign.Clock].
func (c *pastClock) Now() time.Time {
	return time.Now().Add(-time.Duration(c.minutes.Load()) * time.Minute)
}

// playLastHour gives the shop a past, so that the console has finished work to show from the start. It runs an hour of
// jobs and flows in a few seconds.
func playLastHour(ctx context.Context, p place) (err error) {
	clock := &pastClock{}
	clock.minutes.Store(59)
	db, err := openWithClock(ctx, p, clock)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()

	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	sendReminder.Handle(worker, func(context.Context, struct{}, occurrence.Claimed) error { return nil })
	renewSubscription.Handle(worker, func(f *flow.Run, _ struct{}) (struct{}, error) {
		return flow.Step(f, "charge", func(context.Context, string) (struct{}, error) {
			if clock.minutes.Load() < declinedFor {
				return struct{}{}, errDeclined
			}
			return struct{}{}, nil
		})
	})
	for ; clock.minutes.Load() >= 0; clock.minutes.Add(-1) {
		wave := math.Sin(float64(clock.minutes.Load()) / 5)
		ended := int(2 * ordersPerMinute * (1 + wave/4)) // as many as the live shop ends, so the chart has one scale
		if _, err := sendReminder.RecordAll(ctx, db, make([]struct{}, ended-renewalsPerMinute), nil); err != nil {
			return err
		}
		for range renewalsPerMinute {
			if _, err := renewSubscription.Start(ctx, db, struct{}{}, nil); err != nil {
				return err
			}
		}
		if _, err := worker.RunDue(ctx); err != nil {
			return err
		}
	}
	return nil
}
