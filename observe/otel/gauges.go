package otel

import (
	"context"
	"errors"
	"slices"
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

// RegisterGauges adds metrics of what waits in a store, and of its storage. They are read when somebody collects them, no more often than the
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
	g.writesFailing = count("countersign.store.writes_failing", "", "1 while this process can't write to the store, as on a full disk or a read-only server.")
	always := func(name, unit, description string, value func(ops.Place) int) placeCount {
		return placeCount{gauge: count(name, unit, description), value: value, hasZero: true}
	}
	unlessZero := func(name, unit, description string, value func(ops.Place) int) placeCount {
		return placeCount{gauge: count(name, unit, description), value: value}
	}
	g.ofPlaces = map[string]placeGauges{
		ops.TriggerPlace: {
			age: age("countersign.jobs.oldest_age", "How long the oldest job has been due, failing, or without its worker."),
			counts: []placeCount{
				always("countersign.jobs.waiting", "{job}", "Jobs that wait, for whatever reason, at most 10000 of each job kind.", waitingJobsOf),
				always("countersign.jobs.quarantined", "{job}", "Jobs that have failed too often, and wait for an operator.", quarantinedJobsOf),
				unlessZero("countersign.jobs.backlog", "{job}", "Waiting jobs that are due, or have failed and wait for their next attempt.", ops.Place.Backlog),
				unlessZero("countersign.jobs.failing", "{job}", "Jobs and flows whose last attempt has failed, and that are tried again.", failingOf),
				unlessZero("countersign.jobs.held", "{job}", "Jobs and flows that can't go on, and wait for a deployment or an operator.",
					func(p ops.Place) int { return p.Held }),
				unlessZero("countersign.jobs.blocked_keys", "{key}", "Order keys whose first job has failed ten times or more, and is still tried.",
					func(p ops.Place) int { return p.BlockedKeys }),
				unlessZero("countersign.flows.deadlocked", "{flow}", "Flows that wait for each other, because the order keys of parents and children form a cycle.",
					func(p ops.Place) int { return p.Deadlocked }),
				unlessZero("countersign.flows.unread", "{flow}", "Flows with unread signals, until an operator dismisses them or a later round takes them.",
					func(p ops.Place) int { return p.Unread }),
				unlessZero("countersign.flows.warned", "{flow}", "Flows whose round is near a limit, or that continue again and again without waiting.",
					func(p ops.Place) int { return p.Warned }),
			},
		},
		ops.SchedulePlace: {
			age:    age("countersign.schedules.oldest_age", "How long a tick has waited for a worker to record it."),
			counts: []placeCount{always("countersign.schedules.failing", "{schedule}", "Schedules whose last tick was refused.", stuckOf)},
		},
		ops.RelayPlace: {
			age: age("countersign.effects.oldest_age", "How long the oldest outbox message that is due has waited for its publication."),
			counts: []placeCount{
				always("countersign.effects.parked", "{effect}", "Outbox messages that could not be published, and wait for an operator.", stuckOf),
				unlessZero("countersign.effects.waiting", "{effect}", "Outbox messages that are due, and not published yet.", ops.Place.Backlog),
				unlessZero("countersign.effects.failing", "{effect}", "Outbox messages whose last attempt has failed, and that are tried again.", failingOf),
			},
		},
		ops.ObserverPlace: {
			age: age("countersign.observers.oldest_age", "How long the oldest event has waited for an observer or a projection."),
			counts: []placeCount{
				always("countersign.observers.lag", "{event}", "Events that an observer has not handled yet.", ops.Place.Backlog),
				always("countersign.observers.quarantined", "{partition}", "Partitions that have failed too often, and wait for an operator.", stuckOf),
				unlessZero("countersign.observers.failing", "{partition}", "Partitions whose last attempt has failed, and that are tried again.", failingOf),
			},
		},
		ops.GatePlace: {
			age: age("countersign.messages.oldest_age", "How long the oldest unfinished message has waited for a delivery or a look-up."),
			counts: []placeCount{
				unlessZero("countersign.messages.waiting", "{message}", "Unfinished messages that wait for their next delivery, and are not stuck.", ops.Place.Backlog),
				unlessZero("countersign.messages.failing", "{message}", "Messages of ack.Once whose handler has failed, and that have no answer.", failingOf),
				unlessZero("countersign.messages.stuck", "{message}", "Messages and calls that keep failing, have stopped coming, are in doubt, or await a replay.", stuckOf),
				unlessZero("countersign.messages.dead_letters", "{message}", "Messages that are stored as dead letters, and have not been handled.",
					func(p ops.Place) int { return p.DeadLetters }),
				unlessZero("countersign.messages.reopenable", "{message}", "Messages that have used up their attempts, and that an operator can reopen.",
					func(p ops.Place) int { return p.Reopenable }),
			},
		},
		ops.NewJobsPlace: {
			age: age("countersign.new_jobs.oldest_age", "How long ago the oldest row of the table new_jobs was inserted."),
			counts: []placeCount{
				always("countersign.new_jobs.waiting", "{row}", "Rows of the table new_jobs that are not jobs yet, at most 10000.", ops.Place.Backlog),
				always("countersign.new_jobs.refused", "{row}", "Rows of the table new_jobs that could not become jobs, and wait for an operator.", stuckOf),
			},
		},
		ops.ErasurePlace: {
			age: age("countersign.erasures.oldest_age", "How long ago the oldest unfinished erasure began."),
		},
	}
	g.total = count("countersign.work", "", "The backlog, and what is running, failing and stuck, of all kinds of work.")
	g.atLeast = count("countersign.work.at_least", "", "1 if counting has stopped at a limit, so that there can be more than the gauges say.")
	g.jobsByReason = count("countersign.jobs.waiting_by_reason", "{job}", "Waiting jobs and flows, by the reason of their wait.")
	g.messagesUnknown = count("countersign.messages.unknown_outcome", "{message}", "Messages of which nobody knows whether their effect has happened.")
	g.messagesGivenUp = count("countersign.messages.given_up", "{message}", "Messages that are not tried again.")
	g.messagesRefused = count("countersign.messages.refused", "{delivery}", "Deliveries that were not admitted, at most 1000.")
	g.refusedAge = age("countersign.messages.refused_age", "How long ago a consumer last refused a message, or gave up one that does not count as stuck.")
	g.storage = newStorageGauges(count, age)
	g.limits = newLimitGauges(count)
	if err := errors.Join(failures...); err != nil {
		return err
	}
	_, err := meter.RegisterCallback(g.observe, all...)
	return err
}

type gauges struct {
	monitor *observe.Monitor

	up, writesFailing, total, atLeast, jobsByReason, messagesUnknown, messagesGivenUp, messagesRefused metric.Int64Observable

	refusedAge metric.Float64Observable

	ofPlaces map[string]placeGauges // by the kind of place
	storage  storageGauges
	limits   limitGauges

	mu     sync.Mutex
	known  map[labels]bool
	counts map[string]int // of known, by the first name
}

// placeGauges are the gauges of one kind of places. All kinds have an age.
type placeGauges struct {
	age    metric.Float64Observable
	counts []placeCount
}

// A placeCount is a gauge that adds up one number of the places of a series.
type placeCount struct {
	gauge   metric.Int64Observable
	value   func(ops.Place) int
	hasZero bool // otherwise it is 0 for most places, and has a series only while it is not
}

func waitingJobsOf(p ops.Place) int { return p.Waiting + p.Later + p.Held }

func quarantinedJobsOf(p ops.Place) int { return p.Stuck - p.Held - p.Deadlocked }

func failingOf(p ops.Place) int { return p.Failing }

func stuckOf(p ops.Place) int { return p.Stuck }

// totals are the numbers of the gauge countersign.work, by the values of its label "state".
var totals = map[string]func(ops.Place) int{
	"backlog": ops.Place.Backlog,
	"running": func(p ops.Place) int { return p.Running },
	"failing": failingOf,
	"stuck":   stuckOf,
}

func sumOf(places []ops.Place, value func(ops.Place) int) (sum int64) {
	for _, p := range places {
		sum += int64(value(p))
	}
	return sum
}

// labels are the attributes of a value: their names and values in turn.
type labels [4]string

// A placeSeries has the places of one kind with the same labels.
type placeSeries struct {
	kind   string
	labels labels
}

// countsByReason returns the waiting jobs of a place by the values of the label "reason".
func countsByReason(p ops.Place) map[string]int {
	c := p.Waits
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
		"abandoned":         p.Abandoned,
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
	ctx, cancel := context.WithTimeout(ctx, time.Second) // for all reads together
	defer cancel()
	status, err := g.monitor.Status(ctx)
	if err != nil {
		o.ObserveInt64(g.up, 0)
		return nil
	}
	o.ObserveInt64(g.up, 1)
	o.ObserveInt64(g.writesFailing, oneIf(status.WriteError != nil))
	all := status.Overview.Places
	now := status.Now()
	for series, places := range g.bySeries(all) {
		g.observeSeries(o, series, places, now)
	}
	for state, value := range totals {
		o.ObserveInt64(g.total, sumOf(all, value), labels{"state", state}.option())
	}
	o.ObserveInt64(g.atLeast, oneIf(slices.ContainsFunc(all, func(p ops.Place) bool { return p.AtLeast })))
	o.ObserveInt64(g.messagesRefused, sumOf(all, func(p ops.Place) int { return p.Refused }))
	o.ObserveInt64(g.messagesUnknown, int64(status.Messages[ack.EffectIndeterminate]))
	o.ObserveInt64(g.messagesGivenUp, int64(status.Messages[ack.TerminalFailure]))
	if limits, err := g.monitor.NamedLimits(ctx); err == nil {
		g.limits.observe(o, limits)
	}
	if storage, err := g.monitor.Storage(ctx); err == nil { // otherwise only its gauges are missing
		g.storage.observe(o, storage)
	}
	return nil
}

func (g *gauges) observeSeries(o metric.Observer, series placeSeries, places []ops.Place, now time.Time) {
	of := g.ofPlaces[series.kind]
	with := series.labels.option()
	for _, c := range of.counts {
		if sum := sumOf(places, c.value); sum > 0 || c.hasZero {
			o.ObserveInt64(c.gauge, sum, with)
		}
	}
	var oldest time.Duration
	byReason := map[string]int64{}
	for _, p := range places {
		oldest = max(oldest, p.AlertAge(now))
		for reason, count := range countsByReason(p) {
			byReason[reason] += int64(count)
		}
	}
	o.ObserveFloat64(of.age, oldest.Seconds(), with)
	latest := slices.MaxFunc(places, func(a, b ops.Place) int { return a.RefusedAt.Compare(b.RefusedAt) })
	if !latest.RefusedAt.IsZero() {
		reason := metric.WithAttributes(attribute.String("reason", string(latest.Refusal)))
		o.ObserveFloat64(g.refusedAge, observe.Age(now, latest.RefusedAt), with, reason)
	}
	for reason, count := range byReason {
		if count > 0 {
			o.ObserveInt64(g.jobsByReason, count, with, metric.WithAttributes(attribute.String("reason", reason)))
		}
	}
}

func (g *gauges) bySeries(places []ops.Place) map[placeSeries][]ops.Place {
	bySeries := map[placeSeries][]ops.Place{}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range places {
		s := seriesOf(p)
		s.labels = g.limit(s.labels)
		bySeries[s] = append(bySeries[s], p)
	}
	return bySeries
}

// queue returns the name of a queue: its event store and its namespace, if it has one.
func queue(s countersign.Scope) string {
	if s.Application {
		return s.EventStore
	}
	return s.EventStore + "/" + s.Namespace
}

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

// storageGauges are the gauges of [ops.Storage]. What is unknown has no series.
type storageGauges struct {
	rows, size, late, oldSnapshot metric.Int64Observable
	keep, behind, snapshotAge     metric.Float64Observable
}

func newStorageGauges(count func(name, unit, description string) metric.Int64Observable, age func(name, description string) metric.Float64Observable) storageGauges {
	return storageGauges{
		rows:        count("countersign.storage.rows", "{row}", "The rows of a kind of records. Large numbers are estimates."),
		size:        count("countersign.storage.size", "By", "The space that a kind of records takes, with its indexes. It can be an estimate."),
		keep:        age("countersign.retention.period", "How long a kind of records is kept. Kinds without a period have no series."),
		behind:      age("countersign.retention.behind", "How long ago the next pass of pruning became due."),
		late:        count("countersign.retention.late", "", "1 if pruning has missed a whole pass or has stopped, otherwise 0."),
		oldSnapshot: count("countersign.storage.old_snapshot", "", "1 if an old snapshot keeps the database from reusing space, otherwise 0."),
		snapshotAge: age("countersign.storage.old_snapshot_age", "The age of that snapshot, if it is known, or 0 if there is none."),
	}
}

func (g storageGauges) observe(o metric.Observer, s ops.Storage) {
	if s.Kinds[0].Retention == "unknown" { // it is an adapter
		return
	}
	for _, k := range s.Kinds {
		g.observeKind(o, k)
	}
	held := s.OldSnapshot
	o.ObserveInt64(g.oldSnapshot, oneIf(held != nil))
	switch {
	case held == nil:
		o.ObserveFloat64(g.snapshotAge, 0)
	case !held.Since.IsZero():
		o.ObserveFloat64(g.snapshotAge, max(s.Now.Sub(held.Since), 0).Seconds())
	}
}

func (g storageGauges) observeKind(o metric.Observer, k ops.RecordKind) {
	with := labels{"records", k.Name}.option()
	if k.Rows >= 0 {
		o.ObserveInt64(g.rows, k.Rows, with)
	}
	if k.Bytes >= 0 {
		o.ObserveInt64(g.size, k.Bytes, with)
	}
	if k.Retention == "period" {
		o.ObserveFloat64(g.keep, k.Keep.Seconds(), with)
	}
	if k.Retention == "period" || k.Retention == "contract" {
		o.ObserveFloat64(g.behind, k.Behind.Seconds(), with)
		o.ObserveInt64(g.late, oneIf(k.Problem != ""), with)
	}
}

func oneIf(isTrue bool) int64 {
	if isTrue {
		return 1
	}
	return 0
}
