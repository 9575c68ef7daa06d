package backlog

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/stretchr/testify/assert"
)

func TestAgeOfAMessageBetweenAttempts(t *testing.T) {
	arrival := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	action := arrival.Add(time.Hour)
	attempt := arrival.Add(2 * time.Hour)
	denied := ack.Record{Key: "payments:1", State: ack.Reserved, Attempts: 3, Denied: true, ReceivedAt: arrival, ReservedAt: attempt, AsOf: attempt}
	for name, c := range map[string]struct {
		change func(r *ack.Record)
		want   time.Time
	}{
		"denied":             {func(*ack.Record) {}, arrival},
		"after an operator":  {func(r *ack.Record) { r.OperatorAt = action }, action},
		"without an attempt": {func(r *ack.Record) { r.Attempts = 0 }, attempt},
		"call of a flow":     {func(r *ack.Record) { r.Key = jobstep.CallPrefix + "1" }, time.Time{}},
		"after the first attempt's worker has died": {func(r *ack.Record) {
			r.Attempts = 1
			r.Denied = false
			r.Unanswered = true
		}, attempt},
		"during an attempt": {func(r *ack.Record) {
			r.Owner = "worker"
			r.LeaseUntil = attempt.Add(time.Minute)
		}, time.Time{}},
	} {
		r := denied
		c.change(&r)
		assert.Equal(t, c.want, waitingSince(r), name)
	}
}
