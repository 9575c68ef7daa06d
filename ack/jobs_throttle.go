package ack

import (
	"context"
	"time"

	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/jobstep"
)

// noteJobThrottle lets the next Nack of a job pause a limit, if its handler has returned occurrence.Limit.Throttled. It returns the
// delay, or 0 for other errors and other deliveries.
func noteJobThrottle(d Delivery, err error) time.Duration {
	j := jobOf(d)
	if j == nil {
		return 0
	}
	throttle := jobstep.ThrottleOf(err)
	j.throttle.Store(throttle)
	if throttle == nil {
		return 0
	}
	return throttle.Delay
}

// postponeThrottledJob gives a delivery back if it is a job that was throttled, and reports whether it is. That is no failure, so the
// consumer counts no attempt.
func (c *onceConsumer[Answer, T]) postponeThrottledJob(ctx context.Context, d *heldDelivery, tried onceTry) bool {
	delay := noteJobThrottle(d, tried.err)
	if delay == 0 {
		return false
	}
	const outcome = "given back"
	told := receiver.CallBroker(ctx, func(ctx context.Context) error { return d.Nack(ctx, reasonThrottled, delay) })
	c.logFailure(ctx, d, outcome, tried, Contract{}.redact(tried.err))
	c.logBrokerError(ctx, d.message, outcome, told)
	return true
}
