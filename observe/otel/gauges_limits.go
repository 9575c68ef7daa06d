package otel

import (
	"github.com/countersign/countersign/ops"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// limitGauges are the gauges of named limits. No series has a key: there can be any number of them, and they can be personal data.
type limitGauges struct {
	running, concurrency, keys, sampled metric.Int64Observable
}

func newLimitGauges(count func(name, unit, description string) metric.Int64Observable) limitGauges {
	return limitGauges{
		running:     count("countersign.limits.running", "{job}", "The jobs that hold a slot in a named limit, with all its keys."),
		concurrency: count("countersign.limits.concurrency", "{job}", "How many jobs a named limit lets run, or each of its keys that has no value of its own."),
		keys:        count("countersign.limits.keys", "{key}", "The keys of a named limit that are active, full or paused. A limit that is not per key counts as one key."),
		sampled:     count("countersign.limits.sampled", "", "1 if not all keys of a named limit were looked at, otherwise 0."),
	}
}

func (g limitGauges) observe(o metric.Observer, all []ops.NamedLimit) {
	for _, l := range all[:min(len(all), maxSeries)] {
		with := labels{"event_store", l.EventStore, "limit", l.Name}.option()
		o.ObserveInt64(g.running, int64(l.Running), with)
		o.ObserveInt64(g.sampled, oneIf(l.AtLeast), with)
		if l.Concurrency > 0 {
			o.ObserveInt64(g.concurrency, int64(l.Concurrency), with)
		}
		for state, keys := range keysByState(l) {
			o.ObserveInt64(g.keys, keys, with, metric.WithAttributes(attribute.String("state", state)))
		}
	}
}

func keysByState(l ops.NamedLimit) map[string]int64 {
	if l.PerKey {
		return map[string]int64{"active": int64(l.ActiveKeys), "full": int64(l.FullKeys), "paused": int64(l.PausedKeys)}
	}
	isPaused := !l.PausedUntil.IsZero()
	return map[string]int64{"active": oneIf(l.Running > 0 || l.IsFull || isPaused), "full": oneIf(l.IsFull), "paused": oneIf(isPaused)}
}
