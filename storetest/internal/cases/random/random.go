package random

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// Cases send random histories to the store and to the model.
var Cases = []suite.Case{
	{Group: "random", Name: "owners_follow_the_contract", Needs: []suite.Need{suite.NeedOwners}, Run: func(t suite.T, h suite.Harness) {
		Histories(t, map[string]suite.Harness{"": h}, 60, store.Capabilities{Owners: true})
	}},
	{Group: "random", Name: "events_follow_the_contract", Needs: []suite.Need{suite.NeedEventLog}, Run: func(t suite.T, h suite.Harness) {
		Histories(t, map[string]suite.Harness{"": h}, 60, store.Capabilities{Events: true})
	}},
	{Group: "random", Name: "queues_follow_the_contract", Needs: []suite.Need{suite.AnyOf(suite.NeedQueues, suite.NeedQueue, suite.NeedTriggers)}, Run: func(t suite.T, h suite.Harness) {
		Histories(t, map[string]suite.Harness{"": h}, 100, store.Capabilities{Queues: true})
	}},
	{Group: "random", Name: "transactions_follow_the_contract", Needs: []suite.Need{suite.NeedTransactions, suite.AnyOf(suite.NeedOwners, suite.NeedEvents, suite.NeedObservers, suite.NeedReceipts)}, Run: func(t suite.T, h suite.Harness) {
		Histories(t, map[string]suite.Harness{"": h}, 40, store.Capabilities{Owners: true, Events: true, Transactions: true})
	}},
}

// Histories sends the same random histories to one or more stores. It shortens a history
// that fails. most limits their number, kinds says of what requests they consist. Requests that
// one of the stores does not offer are left out.
func Histories(t suite.T, stores map[string]suite.Harness, most int, kinds store.Capabilities) {
	t.Helper()
	sessions := map[string]*session.Session{}
	events, queues := true, true
	var shared suite.NeedSet // by all stores
	histories := min(most, suite.MostHistories())
	for name, h := range stores {
		histories = h.LimitRounds(histories)
		sessions[name] = session.New(t, h)
		events = events && sessions[name].Has.Events && sessions[name].Has.Receipts && sessions[name].Has.Observers
		if shared == nil {
			shared = maps.Clone(sessions[name].Met)
		}
		maps.DeleteFunc(shared, func(n suite.Need, _ bool) bool { return !sessions[name].Met[n] })
		if len(stores) > 1 && !sessions[name].Has.Owners {
			t.Fatalf("%s: %T does not implement durable.Store", name, sessions[name].Store.Backend)
		}
		queues = queues && sessions[name].Has.Queues
		if kinds.Transactions && !sessions[name].Has.Transactions {
			t.Fatalf("%s: %T does not implement store.Transactor", name, sessions[name].Store.Backend)
		}
	}
	kinds.Events = kinds.Events || events && len(stores) > 1
	kinds.Queues = kinds.Queues || queues && len(stores) > 1
	seed := suite.NewSeed(t)
	steps := 0
	for n := range histories {
		draw := func(try int) history {
			return drawHistory(suite.NewRand(seed, n), fmt.Sprintf(" of history %d.%d", n+1, try), kinds, shared)
		}
		h := draw(0)
		steps += len(h)
		if failure := runEverywhere(t, sessions, h); failure != "" {
			t.Errorf("history %d of %d: %s", n+1, histories, failure)
			logShortened(t, sessions, draw)
			t.FailNow()
		}
	}
	t.Logf("ran %d histories with %d steps", histories, steps)
}

// runEverywhere runs a history on all stores at once. It returns the first failure, or "".
func runEverywhere(t suite.T, sessions map[string]*session.Session, h history) string {
	names := slices.Sorted(maps.Keys(sessions))
	verdicts := make([]suite.Verdict, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			verdicts[i] = suite.Case{Run: func(t suite.T, _ suite.Harness) { run(sessions[name], t, h) }}.Try(t.Context(), suite.Harness{})
		})
	}
	wg.Wait()
	for i, v := range verdicts {
		if v.Failed() {
			return strings.TrimPrefix(names[i]+": "+v.Failures[0], ": ")
		}
	}
	return ""
}

// logShortened logs a failing history without the steps that it does not need to fail. It tries
// once to leave out each step. draw returns the history with other names for each try, because
// the stores still hold what the tries before have written.
func logShortened(t suite.T, sessions map[string]*session.Session, draw func(try int) history) {
	shortest := draw(0)
	failure := "see above"
	needless := map[int]bool{}
	// Those who call Case.Try want a verdict, and need not pay for a run of each step.
	isTried := suite.IsTried(t)
	for step := len(shortest) - 1; step >= 0 && !isTried; step-- {
		var shorter history
		for i, one := range draw(step + 1) {
			if i != step && !needless[i] {
				shorter = append(shorter, one)
			}
		}
		if again := runEverywhere(t, sessions, shorter); again != "" {
			needless[step] = true
			shortest = shorter
			failure = again
		}
	}
	t.Logf("a history of %d steps that fails:%s\nits failure: %s", len(shortest), shortest, failure)
}

// A history consists of requests and of these steps:
type (
	history []any
	pass    time.Duration // the clock moves
	reopen  struct{}      // all handles are closed, and another one is opened
)

// String returns a line for each step.
func (h history) String() string {
	var b strings.Builder
	for i, step := range h {
		fmt.Fprintf(&b, "\nstep %d: %s", i+1, model.Describe(step))
	}
	return b.String()
}

// run runs a history.
func run(s *session.Session, t suite.T, h history) {
	s.DB.T = t
	s.DB.Clock.Reset()
	one := s.Apart(s.Store)
	one.T = t
	defer func() { s.Store = one.Store }()
	for _, step := range h {
		switch step := step.(type) {
		case pass:
			s.DB.Clock.Pass(time.Duration(step))
		case reopen:
			one.Reopen()
		case occurrence.ConfigureTrigger:
			configure(one, step)
		default:
			one.Exchange(step)
		}
	}
	one.CompareAll()
}

// configure sends a request, or uses its stand-in. The stand-in reaches the store only with the next claim, so a job in
// progress would fail under the old attempt limit. Then the request is left out, for the store and the model alike.
func configure(s *session.Session, req occurrence.ConfigureTrigger) {
	switch {
	case model.Offers(s.Met, req):
		s.Exchange(req)
	case len(s.Model.List(req.Scope, req.Trigger, occurrence.InProgress)) == 0:
		s.SetUp(req)
	}
}

// A Generator draws requests. There are few names, positions and values, so that requests often use
// the same ones. It knows the model, so that many requests are valid.
type Generator struct {
	Rand   *rand.Rand
	Model  *model.Model
	suffix string // of all names, so that each history has its own
	Kinds  store.Capabilities
	Met    suite.NeedSet
}

func drawHistory(r *rand.Rand, suffix string, kinds store.Capabilities, met suite.NeedSet) (h history) {
	g := &Generator{r, model.New(suite.NewClock()), suffix, kinds, met}
	var sent []any
	add := func(req any) {
		if _, hasStandIn := req.(occurrence.ConfigureTrigger); !hasStandIn && !model.Offers(met, req) {
			return
		}
		h, sent = append(h, req), append(sent, req)
		g.Model.Ask(req)
	}
	if kinds.Owners && !g.OneIn(10) {
		add(durable.CreateOwner{Owner: "orders" + suffix, Mode: durable.EventHistory, Fence: sample.FirstFence})
		add(durable.CreateOwner{Owner: "basket" + suffix, Mode: durable.Snapshot, Fence: sample.FirstFence})
	}
	if kinds.Queues {
		add(trigger.RegisterTriggers{EventStore: "shop" + suffix, Triggers: []trigger.Trigger{{ID: "t1", Schema: []byte(`true`)}, {ID: "t2", Name: "Second", Schema: []byte(`{"type":"object"}`)}}})
	}
	if kinds.Queues {
		for _, name := range []string{"t1", "t2"} {
			scope := countersign.Namespace{EventStore: "shop" + suffix, Name: "eu"}.Scope()
			add(occurrence.ConfigureTrigger{Scope: scope, Trigger: name, AttemptLimit: Pick(g, 1, 2, 10), LiveLeases: Pick(g, 1, 2, 10)})
			add(occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{g.Record(), g.Record(), g.Record()}})
		}
	}
	if kinds.Events {
		add(eventlog.RegisterEventTypes{EventStore: "shop" + suffix, Types: sample.StandardTypes})
		if !g.OneIn(10) {
			add(g.constraint("shop" + suffix))
		}
	}
	for range 10 + g.number(40) {
		switch n := g.number(40); {
		case n == 39:
			h = append(h, reopen{})
		case n > 34 && sent != nil: // once more, as after a lost answer
			add(Pick(g, sent...))
		case n > 31, n > 26 && kinds.Queues && !kinds.Transactions:
			d := Pick(g, time.Microsecond, time.Second, 40*time.Second, time.Minute, time.Hour)
			h = append(h, pass(d))
			g.Model.Clock.Pass(d)
		case n > 15 && kinds.Transactions:
			add(g.transaction())
		default:
			add(g.Request())
		}
	}
	return h
}

func (g *Generator) transaction() model.Transaction {
	t := model.Transaction{RollBack: Pick(g, false, false, true)}
	before := g.Model
	g.Model = before.Clone()
	for range g.number(7) {
		req := g.Request()
		g.Model.Ask(req)
		t.Requests = append(t.Requests, req)
	}
	if all := g.Model.ReadsFor(g.Met); len(all) > 0 { // it must see its own writes
		t.Requests = append(t.Requests, Pick(g, all...))
	}
	g.Model = before
	return t
}

// number returns a number below n.
func (g *Generator) number(n int) int { return g.Rand.IntN(n) }

// Pick draws one of the values.
func Pick[V any](g *Generator, of ...V) V { return of[g.number(len(of))] }

// OneIn returns true once in n times.
func (g *Generator) OneIn(n int) bool { return g.number(n) == n-1 }

// near returns a number that is usually v.
func (g *Generator) near(v uint64) uint64 {
	if !g.OneIn(6) {
		return v
	}
	return Pick(g, v+1, max(v, 1)-1, 0, 1, v+2, 1<<40, 1<<53+1, 1<<63-1, 1<<63)
}

// id returns one of a few ids, some of which are alike.
func (g *Generator) id(kind string) string {
	return Pick(g, kind+"1", kind+"2", kind+"3", kind+"1 ", strings.ToUpper(kind)+"1", kind+"10", kind)
}

// Request draws until it has a request that the backend offers.
func (g *Generator) Request() any {
	for {
		if req := g.anyRequest(); model.Offers(g.Met, req) {
			return req
		}
	}
}

func (g *Generator) anyRequest() any {
	if g.Kinds.Owners && (!g.Kinds.Events || Pick(g, true, false)) {
		return g.ownerRequest()
	}
	return g.eventRequest()
}

func (g *Generator) ownerRequest() any {
	owner, mode := "orders"+g.suffix, durable.EventHistory
	if Pick(g, true, false) {
		owner, mode = "basket"+g.suffix, durable.Snapshot
	}
	img := g.Model.Owners[owner]
	if img == nil {
		img = &durable.Image{}
	}
	if g.OneIn(25) {
		owner += " stranger"
	}
	switch Pick(g, "create", "fence", "receipt", "receipt", "receipt", "history", "pending", "load", "commit", "commit", "commit", "commit", "commit", "commit") {
	case "create":
		if g.OneIn(25) {
			mode = Pick(g, durable.EventHistory, durable.Snapshot, "other")
		}
		return durable.CreateOwner{Owner: owner, Mode: mode, Fence: g.near(img.Fence)}
	case "fence":
		return Pick(g, durable.AdvanceFence{Owner: owner, Next: true}, durable.AdvanceFence{Owner: owner, Fence: g.near(img.Fence + 1)})
	case "receipt":
		return durable.RecordReceipt{Owner: owner, Fence: g.near(img.Fence), Receipt: g.receipt(img)}
	case "history":
		return durable.ReadHistory{Owner: owner, After: uint64(g.number(7)), Limit: g.limit()}
	case "pending":
		return durable.ReadPending{Owner: owner, AfterAccepted: uint64(g.number(5)), AfterID: Pick(g, "", g.id("e")), Limit: g.limit()}
	case "load":
		return durable.LoadOwner{Owner: owner, Parts: &durable.Parts{
			Inbox: Pick(g, nil, []string{g.id("m")}, []string{"m2", "m1", "m1", "nothing"}), State: Pick(g, true, false), Pending: Pick(g, true, false),
			StateAfter: uint64(g.number(5)), HistoryLimit: g.limit(), PendingLimit: g.limit(), Receipts: Pick(g, nil, []string{g.id("r")}, []string{"r2", "r1", "r1", "nothing"}),
		}}
	}
	c := durable.Commit{
		Owner: owner, ExpectedPosition: g.near(img.Position), Fence: g.near(img.Fence),
		Create: g.OneIn(3),
		Inbox:  durable.Inbox{ID: g.id("m"), Fingerprint: Pick(g, fingerprints...)},
	}
	if g.OneIn(25) {
		mode = Pick(g, durable.EventHistory, durable.Snapshot)
	}
	if mode == durable.Snapshot {
		c.State = durable.Replace(g.payload())
	} else {
		for range 1 + g.number(3) {
			c.State.AppendEvents = append(c.State.AppendEvents, g.payload())
		}
	}
	for range g.number(4) {
		c.Effects = append(c.Effects, durable.Intent{ID: g.id("e"), Payload: g.payload(), Kind: Pick(g, "mail", "mail", "mail", ""), NotBefore: Pick(g, time.Time{}, time.Time{}, time.Time{}, time.Unix(1, 0))})
	}
	for range max(0, g.number(7)-4) {
		c.Receipts = append(c.Receipts, g.receipt(img))
	}
	return c
}

func (g *Generator) limit() int { return Pick(g, 0, 1, 1, 2, 3, durable.MaxPageLimit) }

// receipt returns a receipt, usually for an effect that exists.
func (g *Generator) receipt(img *durable.Image) durable.TerminalReceipt {
	if len(img.Receipts) > 0 && Pick(g, true, false, false) { // repeat one
		r := Pick(g, img.Receipts...)
		return durable.TerminalReceipt{ID: r.ID, EffectID: r.EffectID, Outcome: r.Outcome, Payload: r.Payload}
	}
	effect := g.id("e")
	if len(img.Outbox) > 0 && !g.OneIn(10) {
		effect = Pick(g, img.Outbox...).ID
	}
	return durable.TerminalReceipt{ID: g.id("r"), EffectID: effect, Outcome: Pick(g, durable.Applied, durable.Applied, durable.Rejected), Payload: g.payload()}
}

func (g *Generator) payload() durable.Payload {
	usual := sample.Payload("a")
	return Pick(g, usual, usual, usual, usual, usual, usual, sample.Payload("b"), sample.Payload(""), durable.Payload{SchemaVersion: 2, CodecVersion: 3, Bytes: []byte("a")},
		durable.Payload{SchemaVersion: 1, CodecVersion: 4, Bytes: []byte("a")}, durable.Payload{SchemaVersion: 3, CodecVersion: 9, Bytes: []byte("a")}, durable.Payload{SchemaVersion: 3, CodecVersion: 2, Bytes: []byte{0, 0xff}})
}

func (g *Generator) eventRequest() any {
	ns := countersign.Namespace{EventStore: "shop" + g.suffix, Name: "eu"}
	q := eventlog.Sequence{Namespace: ns, Name: Pick(g, "orders", "orders", "orders", "")}
	observer := eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"}, Name: Pick(g, "mailer", "mailer", "mailer", "Mailer")}
	key := receipt.Key{Namespace: ns, Occurrence: g.id("o"), Effect: Pick(g, "e1", "e2")}
	source := Pick(g, "a", "b", "c")
	if g.Kinds.Queues && (!g.Kinds.Events || g.number(3) == 0) {
		return g.queueRequest(ns)
	}
	switch Pick(g, "append", "append", "append", "append", "with", "with", "with", "record", "constraint", "types", "claim", "claim", "save", "save", "save", "retry", "retry", "retry", "replay", "drop", "events", "events", "tail", "list", "receipt", "partitions") {
	case "with":
		return receipt.AppendWithReceipt{
			AppendEvents: g.appendTo(q), Occurrence: key.Occurrence, Effect: key.Effect,
			Epoch: Pick(g, uint64(0), 1, 1<<53+1, 1<<63-1), Response: Pick(g, nil, []byte(`null`), []byte(` {"a": 1}`), []byte(`{`)),
		}
	case "record":
		return receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 2}, Reasons: Pick(g, nil, nil, []string{"sold out", "late", "late"}, []string{}), Response: Pick(g, nil, []byte(`1`))}
	case "constraint":
		return g.constraint(ns.EventStore)
	case "types":
		return eventlog.RegisterEventTypes{EventStore: ns.EventStore, Types: []eventlog.EventType{
			{ID: Pick(g, sample.Opened, "new", sample.Noted), Generation: Pick(g, uint32(0), 2, 3), Schema: []byte(Pick(g, `true`, `{"type":"integer"}`, `{"type": "integer"}`, `{"type":1}`))},
			{ID: Pick(g, "newer", sample.Renamed), Schema: []byte(`true`)},
		}}
	case "claim":
		return eventlog.ClaimObserver{Key: observer, Holder: Pick(g, "one", "one", "two"), StartAt: Pick(g, uint64(0), 3), Lease: Pick(g, 0, time.Second, time.Hour)}
	case "save":
		return g.save(observer)
	case "retry":
		return eventlog.RetryPartition{Key: observer, Source: source, Operator: "operator", Skip: g.OneIn(2), Event: uint64(g.number(4)), Reason: Pick(g, "reason", "reason", "")}
	case "replay":
		return eventlog.ReplayObserver{Key: observer, Source: Pick(g, "", source), From: uint64(g.number(5))}
	case "drop":
		return ns
	case "events":
		return eventlog.ReadEvents{Sequence: q, Filter: g.filter(), From: uint64(g.number(7)), Before: Pick(g, 0, uint64(g.number(10))), Incarnation: Pick(g, uint64(0), 0, 0, 0, countersign.MaxInteger), Limit: g.limit()}
	case "tail":
		return eventlog.ReadTail{Sequence: q, Filter: g.filter()}
	case "list":
		return receipt.ListReceipts{Namespace: ns, Occurrences: []string{"o2", key.Occurrence, "nothing", "o1", "o1"}}
	case "receipt":
		return key
	case "partitions":
		return eventlog.ReadPartitions{Key: observer, Source: Pick(g, "", "", source), After: Pick(g, "", "", "a"), AfterEvent: uint64(g.number(3)), Due: Pick(g, true, false), Skipped: g.OneIn(3), Limit: g.limit()}
	}
	return g.appendTo(q)
}

func (g *Generator) filter() eventlog.Filter {
	return eventlog.Filter{
		Source: Pick(g, "", "", "a", "b", "A"), SourceType: Pick(g, "", "", "", "t"), StreamType: Pick(g, "", "", "s"), StreamID: Pick(g, "", "", "1"),
		EventTypes: Pick(g, nil, nil, []string{sample.Opened}, []string{sample.Renamed, sample.Closed, sample.Renamed}), Tags: Pick(g, nil, nil, []eventlog.Tag{{Value: "b"}}, []eventlog.Tag{{Name: "b", Value: "v"}, {Value: "b"}}, []eventlog.Tag{{Name: "b"}}),
	}
}

func (g *Generator) appendTo(q eventlog.Sequence) eventlog.AppendEvents {
	req := eventlog.AppendEvents{Sequence: q}
	for range g.number(5) {
		e := eventlog.Event{
			Type: Pick(g, sample.Opened, sample.Opened, sample.Renamed, sample.Renamed, sample.Closed, sample.Noted), Source: Pick(g, "a", "b", "c", "A"),
			SourceType: Pick(g, "", "t"), StreamType: Pick(g, "", "s"), StreamID: Pick(g, "", "1", "2"),
			Content: []byte(Pick(g, `{"name":"x"}`, `{"name":"y"}`, `{"name":"X","age":1}`, `{ "name" : "y","age":1.0 }`, `{"name":"z"}`, `{"name":"x","age":1e400}`)),
			Tags:    Pick(g, nil, nil, []eventlog.Tag{{Value: "b"}}, []eventlog.Tag{{Name: "b", Value: "v"}, {Value: "b"}, {Name: "b", Value: "v"}}, []eventlog.Tag{{Name: "b"}}),
		}
		if e.Type == sample.Opened {
			e.Generation = Pick(g, uint32(0), 0, 1, 2)
		}
		if g.OneIn(25) {
			e = Pick(g, sample.Event("unknown", "a", `1`), sample.Event(sample.Opened, "b", `{"age":-1}`), sample.Event(sample.Renamed, "c", `{"name":null}`), sample.Event(sample.Renamed, "a", `{}`), sample.Event(sample.Noted, "", `1`), sample.Event(sample.Noted, "a", `{`), sample.FullEvent("1"))
		}
		req.Events = append(req.Events, e)
	}
	next := uint64(len(g.Model.Events[q.Named()]))
	for range max(0, g.number(7)-4) {
		f := g.filter()
		scope := eventlog.Scope{Label: Pick(g, "", "l"), Source: f.Source, SourceType: f.SourceType, StreamType: f.StreamType, StreamID: f.StreamID, EventTypes: f.EventTypes, Expected: eventlog.NoneYet()}
		if next > 0 && Pick(g, true, true, false) {
			scope.Expected = eventlog.Seen(next - 1 - min(next-1, uint64(g.number(4))))
			if g.OneIn(2) {
				scope.Expected = eventlog.Tail{Next: next + uint64(g.number(8)/6), Last: next - 1, Found: Pick(g, true, false)}.Expected()
			}
		}
		req.Scopes = append(req.Scopes, scope)
	}
	return req
}

func (g *Generator) constraint(eventStore string) eventlog.RegisterConstraints {
	c := eventlog.Constraint{Name: Pick(g, "c1", "c2"), Kind: Pick(g, eventlog.UniqueValue, eventlog.UniqueValue, eventlog.UniqueEventType)}
	if g.OneIn(8) {
		return eventlog.RegisterConstraints{EventStore: eventStore, Remove: []string{c.Name}}
	}
	for _, typ := range Pick(g, []string{sample.Opened}, []string{sample.Opened, sample.Renamed}, []string{sample.Renamed, sample.Opened}) {
		covered := eventlog.Covered{Type: typ}
		if c.Kind == eventlog.UniqueValue {
			covered.Properties = Pick(g, []string{"name"}, []string{"/name"}, []string{"age", "name"})
		}
		c.Covers = append(c.Covers, covered)
	}
	c.RemovedBy = Pick(g, nil, []string{sample.Closed}, []string{sample.Closed, sample.Noted})
	c.IgnoreCase = c.Kind == eventlog.UniqueValue && Pick(g, true, false)
	c.Within = eventlog.Within{SourceType: g.OneIn(25), StreamType: Pick(g, false, true), StreamID: Pick(g, false, true)}
	return eventlog.RegisterConstraints{EventStore: eventStore, Constraints: []eventlog.Constraint{c}}
}

func (g *Generator) save(key eventlog.ObserverKey) eventlog.SaveObserver {
	req := eventlog.SaveObserver{Key: key, Next: uint64(g.number(7)), Release: g.OneIn(12), Lease: Pick(g, 0, time.Second, time.Hour), Incarnation: Pick(g, uint64(0), 0, 5)}
	if o := g.Model.Observers[key]; o != nil {
		req.Fence = g.near(o.State.Fence)
	}
	for _, source := range Pick(g, nil, []string{"a"}, []string{"b", "a"}) {
		p := eventlog.PartitionProgress{Source: source, From: uint64(g.number(5))}
		if o := g.Model.Observers[key]; o != nil && Pick(g, true, true, false) { // it fails again
			p.From = o.Partitions[source].From
		}
		switch Pick(g, "failed", "failed", "failed", "done", "") {
		case "failed":
			p.Failed, p.Error, p.Attempt, p.Outage = true, Pick(g, "", "it fails"), Pick(g, 0, 0, 1, 2), g.OneIn(4)
		case "done":
			p.Done = true
		}
		req.Partitions = append(req.Partitions, p)
	}
	return req
}

// fingerprints are mostly those of one body, without versions or with them.
var fingerprints = [][]byte{
	durable.Fingerprint([]byte("body")),
	durable.Fingerprint([]byte("body")),
	durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte("body")}),
	durable.FingerprintPayload(durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: []byte("body")}),
	nil,
	{0xff, 0},
}

// queueRequest draws a request about a work queue, or records an effect of an occurrence.
func (g *Generator) queueRequest(ns countersign.Namespace) any {
	scope := Pick(g, ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), countersign.Application(ns.EventStore))
	lease := g.lease(scope)
	switch Pick(g, "record", "record", "record", "record", "claim", "claim", "claim", "claim", "claim", "claim", "renew", "complete", "complete", "fail", "fail", "fail", "release", "release", "retry", "retry", "cancel", "configure", "expire", "prune",
		"triggers", "effect", "read", "list", "observe", "drop") {
	case "claim":
		return occurrence.ClaimOccurrences{
			Scope: scope, Worker: Pick(g, "w1", "w2"), Max: Pick(g, 0, 2, 5, 100), Lease: Pick(g, 0, time.Second, time.Hour),
			Triggers: Pick(g, nil, nil, nil, []string{"t1"}, []string{"t2", "nothing"}),
		}
	case "renew":
		return occurrence.RenewLease{Scope: scope, Lease: lease, Length: Pick(g, 0, time.Second, time.Hour)}
	case "complete":
		return occurrence.CompleteOccurrence{Scope: scope, Lease: lease}
	case "fail":
		return occurrence.FailOccurrence{Scope: scope, Lease: lease, Error: Pick(g, "", "it fails", "it fails again"), Never: g.OneIn(6)}
	case "release":
		return occurrence.ReleaseOccurrence{Scope: scope, Lease: lease, Delay: Pick(g, 0, 0, time.Second, time.Hour)}
	case "retry":
		return occurrence.RetryQuarantined{Scope: scope, ID: g.occurrence(scope, occurrence.Quarantined), Operator: "ann", Reason: Pick(g, "", "repaired")}
	case "cancel":
		return occurrence.CancelOccurrence{Scope: scope, ID: lease.ID, Operator: "bob", Reason: "sold out"}
	case "configure":
		return occurrence.ConfigureTrigger{
			Scope: scope, Trigger: Pick(g, "t1", "t1", "t2", "nothing"), AttemptLimit: Pick(g, 0, 1, 2, 3), LiveLeases: Pick(g, 0, 1, 2, 10),
			Pause: g.OneIn(6), Resume: false, Operator: "ann", Reason: "a flood",
		}
	case "expire":
		return occurrence.ExpireWorker{Scope: Pick(g, scope, countersign.Scope{EventStore: ns.EventStore}), Worker: Pick(g, "w1", "w2")}
	case "prune":
		return occurrence.PruneOccurrences{Scope: scope, State: Pick(g, occurrence.Completed, occurrence.Cancelled), Age: Pick(g, 0, time.Second, time.Minute), Limit: Pick(g, 0, 1)}
	case "triggers":
		return trigger.RegisterTriggers{EventStore: ns.EventStore, KeepExisting: g.OneIn(4), Triggers: []trigger.Trigger{
			{ID: Pick(g, "t1", "t3"), Name: Pick(g, "", "First"), Schema: []byte(Pick(g, `true`, ` true`, `{"type":["object","null"]}`, `{"type":1}`, `{"items":{"properties":{"a":{"compliance":[]}}}}`))},
			{ID: "t2", Name: Pick(g, "Second", "Second", "Zweiter"), Schema: []byte(`{"type": "object"}`)},
		}}
	case "effect":
		return receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: Pick(g, ns, countersign.Namespace{EventStore: ns.EventStore, Name: "us"}), Occurrence: lease.ID, Effect: Pick(g, "e1", "e2")}, Epoch: lease.Epoch}}
	case "read":
		return occurrence.ReadOccurrence{Scope: scope, ID: lease.ID}
	case "list":
		return occurrence.ListOccurrences{Scope: scope, State: Pick(g, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled), Trigger: Pick(g, "", "t1"), Limit: occurrence.MaxPageLimit}
	case "observe":
		return occurrence.ObserveOccurrences{Scope: scope, Limit: 1000}
	case "drop":
		if g.OneIn(3) {
			return ns
		}
		return occurrence.ConfigureTrigger{Scope: scope, Trigger: "t1", Resume: true, Operator: "ann"}
	}
	all := make([]occurrence.Record, 1+max(0, g.number(6)-2))
	for i := range all {
		all[i] = g.Record()
	}
	return occurrence.RecordOccurrences{Scope: scope, Records: all}
}

// Record draws a job.
func (g *Generator) Record() occurrence.Record {
	r := occurrence.Record{
		Trigger: Pick(g, "t1", "t1", "t2", "t3"), IdempotencyID: fmt.Sprint("i", g.number(12)), Payload: []byte(Pick(g, `{"n":1}`, `{"n":1}`, `{ "n" : 1.0 }`, `{"n":2}`)), Priority: Pick(g, 0, 0, 0, 1, -1),
		OrderKey: Pick(g, "", "", "k1", "k2"), Kind: Pick(g, "", "", "", occurrence.Startup),
	}
	if g.OneIn(5) {
		r.NotBefore = g.Model.Now().Add(Pick(g, -time.Hour, time.Second, time.Minute))
	}
	if g.OneIn(12) {
		r.Payload = []byte(Pick(g, `1`, `null`, `{`, ``, `{"n":1,"n":1}`, `[9007199254740993]`, `"\ud800"`))
	}
	return g.Met.Fit(r)
}

// occurrence returns the id of an occurrence, usually of one in the given state.
func (g *Generator) occurrence(scope countersign.Scope, state occurrence.State) string {
	all := g.Model.List(scope, "", state)
	if all == nil || g.OneIn(6) {
		all = g.Model.List(scope, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled)
	}
	if len(all) == 0 || g.OneIn(20) {
		return occurrence.ID(scope, "t1", "nothing")
	}
	return Pick(g, all...).ID
}

// lease returns the lease of an occurrence, usually one that counts.
func (g *Generator) lease(scope countersign.Scope) occurrence.Lease {
	l := occurrence.Lease{ID: g.occurrence(scope, Pick(g, occurrence.InProgress, occurrence.InProgress, occurrence.InProgress, occurrence.Waiting, occurrence.Completed, occurrence.Quarantined))}
	if w := g.Model.Find(scope, l.ID); w != nil {
		l.Epoch, l.Worker = g.near(w.Epoch), Pick(g, w.Last, w.Last, "", "w1")
	}
	return l
}
