package otel_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/internal/waiting"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGauges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s := newRecorder(sdktrace.NeverSample()), &waiting.Store{}
		require.NoError(t, otel.RegisterGauges(observe.New(s, observe.Options{}), r.options))
		assert.Equal(t, []string{
			"countersign.effects.oldest_age kind=mail: 3600",
			"countersign.effects.oldest_age kind=sms: 0",
			"countersign.effects.parked kind=mail: 0",
			"countersign.effects.parked kind=sms: 4",
			"countersign.effects.waiting kind=mail: 1",
			"countersign.jobs.backlog queue=shop,trigger=send: 3",
			"countersign.jobs.oldest_age queue=shop,trigger=send: 60",
			"countersign.jobs.quarantined queue=shop,trigger=send: 1",
			"countersign.jobs.waiting queue=shop,trigger=send: 3",
			"countersign.messages.given_up : 0",
			"countersign.messages.refused : 0",
			"countersign.messages.unknown_outcome : 5",
			"countersign.observers.lag observer=reader,sequence=shop/eu/log: 8",
			"countersign.observers.oldest_age observer=reader,sequence=shop/eu/log: 0",
			"countersign.observers.quarantined observer=reader,sequence=shop/eu/log: 2",
			"countersign.store.up : 1",
			"countersign.store.writes_failing : 0",
			"countersign.work state=backlog: 12",
			"countersign.work state=failing: 0",
			"countersign.work state=running: 0",
			"countersign.work state=stuck: 7",
			"countersign.work.at_least : 0",
		}, slices.DeleteFunc(r.metrics(t), isOfStorage))
		time.Sleep(time.Second)
		assert.Contains(t, r.metrics(t), "countersign.jobs.oldest_age queue=shop,trigger=send: 61")
		s.Err = errors.New("gone")
		time.Sleep(observe.DefaultInterval)
		assert.Equal(t, []string{"countersign.store.up : 0"}, r.metrics(t))
	})
}

// The metrics have the ages of the overview, by the store's clock, which is here 30 hours ahead.
func TestGaugesAgreeWithTheOverview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		places, err := neglect.Fill(t.Context(), db, database.Now(), database.Advance)
		require.NoError(t, err)
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))
		series := map[string]string{
			ops.TriggerPlace:    "jobs.oldest_age queue=shop/eu,trigger=",
			ops.SchedulePlace:   "schedules.oldest_age queue=shop/eu,schedule=",
			ops.RelayPlace:      "effects.oldest_age kind=",
			ops.ProjectionPlace: "observers.oldest_age observer=projection/",
			ops.ObserverPlace:   "observers.oldest_age observer=",
			ops.GatePlace:       "messages.oldest_age gate=",
		}
		var want []string
		for _, p := range places {
			if age := p.Age(database.Now()); age > 0 {
				want = append(want, fmt.Sprint("countersign.", series[p.Kind], p.Name, ": ", age.Seconds()))
			}
		}
		all := r.metrics(t)
		var got []string
		for _, line := range all {
			if strings.Contains(line, "oldest_age") && !strings.HasSuffix(line, ": 0") {
				got = append(got, regexp.MustCompile(`,sequence=\S+:`).ReplaceAllString(line, ":"))
			}
		}
		assert.ElementsMatch(t, want, got)
		assert.Subset(t, all, []string{
			"countersign.jobs.waiting queue=shop/eu,trigger=abandoned: 1",
			"countersign.jobs.held queue=shop/eu,trigger=held: 1",
			"countersign.jobs.quarantined queue=shop/eu,trigger=held: 0",
			"countersign.messages.refused : 1",
			"countersign.messages.unknown_outcome : 2",
		})
	})
}

// A store with many queues does not get series for each. The rest is counted together.
func TestGaugesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(&waiting.Store{Namespaces: 999}, observe.Options{}), r.options))
		for range 2 {
			all := r.metrics(t)
			assert.Equal(t, 4*201+18, len(all)) // Len would print them all
			assert.Contains(t, all, "countersign.jobs.waiting queue=_OTHER,trigger=_OTHER: 2400")
		}
	})
}
