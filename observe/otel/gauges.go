package otel

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// RegisterGauges adds metrics of what waits in a store. They are read when somebody collects them, no more often than the
// monitor's interval allows, and a collection waits for the store at most a second.
//
// If the store does not answer, countersign.store.up is 0, and the others have no value.
func RegisterGauges(m *observe.Monitor, o Options) error {
	g := &gauges{monitor: m, known: map[labels]bool{}, counts: map[string]int{}}
	meter := o.meter()
	var all []metric.Observable
	var failures []error
	count := func(name, unit, description string) metric.Int64Observable {
		gauge, err := meter.Int64ObservableGauge(name, metric.WithUnit(unit), metric.WithDescription(description))
		all, failures = append(all, gauge), append(failures, err)
		return gauge
	}
	age := func(name, description string) metric.Float64Observable {
		gauge, err := meter.Float64ObservableGauge(name, metric.WithUnit("s"), metric.WithDescription(description))
		all, failures = append(all, gauge), append(failures, err)
		return gauge
	}
	g.up = count("countersign.store.up", "", "1 if the store answers, otherwise 0.")
	g.ofPlaces = map[string]placeGauges{
		ops.TriggerPlace: {
			waiting: count("countersign.jobs.waiting", "{job}", "Jobs that wait for a worker, at most 10000 of each trigger."),
			age:     age("countersign.jobs.oldest_age", "How long the oldest job has been due, failing, or without its worker."),
			stuck:   count("countersign.jobs.quarantined", "{job}", "Jobs that have failed too often, and wait for an operator."),
		},
		ops.SchedulePlace: {
			age:   age("countersign.schedules.oldest_age", "How long a tick has waited for a worker to record it."),
			stuck: count("countersign.schedules.failing", "{schedule}", "Schedules whose last tick was refused."),
		},
		ops.RelayPlace: {
			age:   age("countersign.effects.oldest_age", "How long the oldest effect that is due has waited for its publication."),
			stuck: count("countersign.effects.parked", "{effect}", "Effects that could not be published, and wait for an operator."),
		},
		ops.ObserverPlace: {
			waiting: count("countersign.observers.lag", "{event}", "Events that an observer has not handled yet."),
			age:     age("countersign.observers.oldest_age", "How long the oldest event has waited for an observer or a projection."),
			stuck:   count("countersign.observers.quarantined", "{partition}", "Partitions that have failed too often, and wait for an operator."),
		},
		ops.GatePlace: {
			age: age("countersign.messages.oldest_age", "How long the oldest unfinished message has waited for a delivery or a look-up."),
		},
		ops.ErasurePlace: {
			age: age("countersign.erasures.oldest_age", "How long ago the oldest unfinished erasure began."),
		},
	}
	g.jobsHeld = count("countersign.jobs.held", "{job}", "Jobs and flows that can't go on, and wait for a deployment or an operator.")
	g.flowsDeadlocked = count("countersign.flows.deadlocked", "{flow}", "Flows that wait for each other, because the order keys of parents and children form a cycle.")
	g.flowsUnread = count("countersign.flows.unread", "{flow}", "Flows that have ended with unread signals, until an operator dismisses them.")
	g.jobsByReason = count("countersign.jobs.waiting_by_reason", "{job}", "Waiting jobs and flows, by the reason of their wait.")
	g.jobsFailing = count("countersign.jobs.failing", "{job}", "Jobs and flows whose last attempt has failed, and that are tried again.")
	g.effectsWaiting = count("countersign.effects.waiting", "{effect}", "Outbox messages that are due, and not published yet.")
	g.messagesUnknown = count("countersign.messages.unknown_outcome", "{message}", "Messages of which nobody knows whether their effect has happened.")
	g.messagesGivenUp = count("countersign.messages.given_up", "{message}", "Messages that are not tried again.")
	g.messagesRefused = count("countersign.messages.refused", "{delivery}", "Deliveries that were not admitted, at most 1000.")
	if err := errors.Join(failures...); err != nil {
		return err
	}
	_, err := meter.RegisterCallback(g.observe, all...)
	return err
}

type gauges struct {
	monitor *observe.Monitor

	up, jobsHeld, messagesUnknown, messagesGivenUp, messagesRefused metric.Int64Observable

	jobsByReason, jobsFailing, effectsWaiting, flowsDeadlocked, flowsUnread metric.Int64Observable

	ofPlaces map[string]placeGauges // by the kind of place

	mu     sync.Mutex
	known  map[labels]bool
	counts map[string]int // of known, by the first name
}

// placeGauges are the gauges of one kind of places. All kinds have an age.
type placeGauges struct {
	age            metric.Float64Observable
	waiting, stuck metric.Int64Observable
}

// labels are the attributes of a value: their names and values in turn.
type labels [4]string

// A placeSeries has the places of one kind with the same labels.
type placeSeries struct {
	kind   string
	labels labels
}

// A sum has what the places of a series have together.
type sum struct {
	age            float64 // the highest
	waiting, stuck int64

	held, deadlocked, unread int64 // not among stuck

	failingJobs, outboxMessages int64
	byReason                    map[string]int64 // without the reasons that no job has
}

func (s *sum) add(p ops.Place, now time.Time) {
	s.age = max(s.age, p.Age(now).Seconds())
	s.waiting += int64(p.Waiting + p.Later)
	s.stuck += int64(p.Stuck - p.Held - p.Deadlocked)
	s.held += int64(p.Held)
	s.deadlocked += int64(p.Deadlocked)
	s.unread += int64(p.Unread)
	s.outboxMessages += int64(p.Messages)
	if p.Kind != ops.TriggerPlace {
		return
	}
	s.failingJobs += int64(p.Failing)
	for reason, count := range countsByReason(p.Waits) {
		if count > 0 {
			s.byReason[reason] += int64(count)
		}
	}
}

// countsByReason returns the counts by the values of the label "reason". It uses only the core's public API, because this module can
// run beside a newer core.
func countsByReason(c ops.WaitCounts) map[string]int {
	return map[string]int{
		"due":               c.Due,
		"scheduled":         c.Scheduled,
		"retrying":          c.Retrying,
		"sleeping":          c.Sleeping,
		"awaiting_signal":   c.AwaitingSignal,
		"awaiting_children": c.AwaitingChildren,
		"in_doubt":          c.InDoubt,
		"held":              c.Held,
		"rate_limited":      c.RateLimited,
		"behind_order_key":  c.BehindOrderKey,
	}
}

// seriesOf returns the series of a place. Projections are among the observers.
func seriesOf(p ops.Place) placeSeries {
	switch p.Kind {
	case ops.TriggerPlace:
		return placeSeries{p.Kind, labels{"queue", queue(p.Scope), "trigger", p.Name}}
	case ops.SchedulePlace:
		return placeSeries{p.Kind, labels{"schedule", p.Name, "queue", queue(p.Scope)}}
	case ops.RelayPlace:
		return placeSeries{p.Kind, labels{"kind", p.Name}}
	case ops.ProjectionPlace, ops.ObserverPlace:
		if p.Kind == ops.ProjectionPlace {
			p.Name = projection.Key(p.Name).Name
		}
		return placeSeries{ops.ObserverPlace, labels{"sequence", strings.Join([]string{p.Scope.EventStore, p.Scope.Namespace, p.Sequence}, "/"), "observer", p.Name}}
	case ops.GatePlace:
		return placeSeries{p.Kind, labels{"gate", p.Name}}
	}
	return placeSeries{kind: p.Kind} // the name of an erasure is personal data
}

// limit returns the labels of a value. If there are too many different ones, new ones become _OTHER. The caller holds the lock.
func (g *gauges) limit(l labels) labels {
	switch {
	case g.known[l]:
	case g.counts[l[0]] < maxSeries:
		g.known[l] = true
		g.counts[l[0]]++
	case l[2] == "":
		l[1] = other
	default:
		l[1], l[3] = other, other
	}
	return l
}

func (l labels) option() metric.ObserveOption {
	var all []attribute.KeyValue
	for i := 0; i < len(l) && l[i] != ""; i += 2 {
		all = append(all, attribute.String(l[i], l[i+1]))
	}
	return metric.WithAttributes(all...)
}

func (g *gauges) observe(ctx context.Context, o metric.Observer) error {
	status, err := g.monitor.Status(ctx)
	if err != nil {
		o.ObserveInt64(g.up, 0)
		return nil
	}
	o.ObserveInt64(g.up, 1)
	for s, sum := range g.sums(status) {
		of := g.ofPlaces[s.kind]
		with := s.labels.option()
		o.ObserveFloat64(of.age, sum.age, with)
		if of.waiting != nil {
			o.ObserveInt64(of.waiting, sum.waiting, with)
		}
		if of.stuck != nil {
			o.ObserveInt64(of.stuck, sum.stuck, with)
		}
		g.observeUnlessZero(o, sum, with)
	}
	refused := 0
	for _, p := range status.Overview.Places {
		refused += p.Refused
	}
	o.ObserveInt64(g.messagesRefused, int64(refused))
	o.ObserveInt64(g.messagesUnknown, int64(status.Messages[ack.EffectIndeterminate]))
	o.ObserveInt64(g.messagesGivenUp, int64(status.Messages[ack.TerminalFailure]))
	return nil
}

// observeUnlessZero reports the gauges that are 0 for most places. They have a series only while they are not.
func (g *gauges) observeUnlessZero(o metric.Observer, s *sum, with metric.ObserveOption) {
	if s.held > 0 {
		o.ObserveInt64(g.jobsHeld, s.held, with)
	}
	if s.deadlocked > 0 {
		o.ObserveInt64(g.flowsDeadlocked, s.deadlocked, with)
	}
	if s.unread > 0 {
		o.ObserveInt64(g.flowsUnread, s.unread, with)
	}
	if s.failingJobs > 0 {
		o.ObserveInt64(g.jobsFailing, s.failingJobs, with)
	}
	if s.outboxMessages > 0 {
		o.ObserveInt64(g.effectsWaiting, s.outboxMessages, with)
	}
	for reason, count := range s.byReason {
		o.ObserveInt64(g.jobsByReason, count, with, metric.WithAttributes(attribute.String("reason", reason)))
	}
}

func (g *gauges) sums(status observe.Status) map[placeSeries]*sum {
	now := status.Now()
	sums := map[placeSeries]*sum{}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range status.Overview.Places {
		s := seriesOf(p)
		s.labels = g.limit(s.labels)
		if sums[s] == nil {
			sums[s] = &sum{byReason: map[string]int64{}}
		}
		sums[s].add(p, now)
	}
	return sums
}

// queue returns the name of a queue: its event store and its namespace, if it has one.
func queue(s countersign.Scope) string {
	if s.Application {
		return s.EventStore
	}
	return s.EventStore + "/" + s.Namespace
}
