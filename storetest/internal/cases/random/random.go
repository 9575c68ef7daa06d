package storetest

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
	"github.com/countersign/countersign/trigger"
)

var randomCases = []Case{
	{Group: "random", Name: "owners_follow_the_contract", Needs: []Need{NeedOwners}, Run: func(t T, h Harness) {
		randomHistories(t, map[string]Harness{"": h}, 60, store.Capabilities{Owners: true})
	}},
	{Group: "random", Name: "events_follow_the_contract", Needs: []Need{needEventLog}, Run: func(t T, h Harness) {
		randomHistories(t, map[string]Harness{"": h}, 60, store.Capabilities{Events: true})
	}},
	{Group: "random", Name: "queues_follow_the_contract", Needs: []Need{anyOf(NeedQueues, needQueue, needTriggers)}, Run: func(t T, h Harness) {
		randomHistories(t, map[string]Harness{"": h}, 100, store.Capabilities{Queues: true})
	}},
	{Group: "random", Name: "transactions_follow_the_contract", Needs: []Need{NeedTransactions, anyOf(NeedOwners, NeedEvents, NeedObservers, NeedReceipts)}, Run: func(t T, h Harness) {
		randomHistories(t, map[string]Harness{"": h}, 40, store.Capabilities{Owners: true, Events: true, Transactions: true})
	}},
}

// randomHistories sends the same random histories to one or more stores. It shortens a history
// that fails. most limits their number, kinds says of what requests they consist. Requests that
// one of the stores does not offer are left out.
func randomHistories(t T, stores map[string]Harness, most int, kinds store.Capabilities) {
	t.Helper()
	sessions := map[string]*session{}
	events, queues := true, true
	var shared needSet // by all stores
	histories := min(most, mostHistories())
	for name, h := range stores {
		histories = h.rounds(histories)
		sessions[name] = newSession(t, h)
		events = events && sessions[name].has.Events && sessions[name].has.Receipts && sessions[name].has.Observers
		if shared == nil {
			shared = maps.Clone(sessions[name].met)
		}
		maps.DeleteFunc(shared, func(n Need, _ bool) bool { return !sessions[name].met[n] })
		if len(stores) > 1 && !sessions[name].has.Owners {
			t.Fatalf("%s: %T does not implement durable.Store", name, sessions[name].store.backend)
		}
		queues = queues && sessions[name].has.Queues
		if kinds.Transactions && !sessions[name].has.Transactions {
			t.Fatalf("%s: %T does not implement store.Transactor", name, sessions[name].store.backend)
		}
	}
	kinds.Events = kinds.Events || events && len(stores) > 1
	kinds.Queues = kinds.Queues || queues && len(stores) > 1
	seed := newSeed(t)
	steps := 0
	for n := range histories {
		draw := func(try int) history {
			return drawHistory(newRand(seed, n), fmt.Sprintf(" of history %d.%d", n+1, try), kinds, shared)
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
func runEverywhere(t T, sessions map[string]*session, h history) string {
	names := slices.Sorted(maps.Keys(sessions))
	verdicts := make([]Verdict, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() {
			defer failOnPanic(t)
			verdicts[i] = Case{Run: func(t T, _ Harness) { sessions[name].run(t, h) }}.Try(t.Context(), Harness{})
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
func logShortened(t T, sessions map[string]*session, draw func(try int) history) {
	shortest := draw(0)
	failure := "see above"
	needless := map[int]bool{}
	// Those who call Case.Try want a verdict, and need not pay for a run of each step.
	_, isTried := unguarded(t).(*recorder)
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
		fmt.Fprintf(&b, "\nstep %d: %s", i+1, describe(step))
	}
	return b.String()
}

// run runs a history.
func (s *session) run(t T, h history) {
	s.db.t = t
	s.db.clock.reset()
	one := s.apart(s.store)
	one.T = t
	defer func() { s.store = one.store }()
	for _, step := range h {
		switch step := step.(type) {
		case pass:
			s.db.clock.pass(time.Duration(step))
		case reopen:
			one.reopen()
		case occurrence.ConfigureTrigger:
			if one.met.offers(step) {
				one.exchange(step)
			} else {
				one.setUp(step)
			}
		default:
			one.exchange(step)
		}
	}
	one.compareAll()
}

// A generator draws requests. There are few names, positions and values, so that requests often use
// the same ones. It knows the model, so that many requests are valid.
type generator struct {
	rand   *rand.Rand
	model  *model
	suffix string // of all names, so that each history has its own
	kinds  store.Capabilities
	met    needSet
}

func drawHistory(r *rand.Rand, suffix string, kinds store.Capabilities, met needSet) (h history) {
	g := &generator{r, newModel(newClock()), suffix, kinds, met}
	var sent []any
	add := func(req any) {
		if _, hasStandIn := req.(occurrence.ConfigureTrigger); !hasStandIn && !met.offers(req) {
			return
		}
		h, sent = append(h, req), append(sent, req)
		g.model.ask(req)
	}
	if kinds.Owners && !g.oneIn(10) {
		add(durable.CreateOwner{Owner: "orders" + suffix, Mode: durable.EventHistory, Fence: firstFence})
		add(durable.CreateOwner{Owner: "basket" + suffix, Mode: durable.Snapshot, Fence: firstFence})
	}
	if kinds.Queues {
		add(trigger.RegisterTriggers{EventStore: "shop" + suffix, Triggers: []trigger.Trigger{{ID: "t1", Schema: []byte(`true`)}, {ID: "t2", Name: "Second", Schema: []byte(`{"type":"object"}`)}}})
	}
	if kinds.Queues {
		for _, name := range []string{"t1", "t2"} {
			scope := countersign.Namespace{EventStore: "shop" + suffix, Name: "eu"}.Scope()
			add(occurrence.ConfigureTrigger{Scope: scope, Trigger: name, AttemptLimit: pick(g, 1, 2, 10), LiveLeases: pick(g, 1, 2, 10)})
			add(occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{g.record(), g.record(), g.record()}})
		}
	}
	if kinds.Events {
		add(eventlog.RegisterEventTypes{EventStore: "shop" + suffix, Types: standardTypes})
		if !g.oneIn(10) {
			add(g.constraint("shop" + suffix))
		}
	}
	for range 10 + g.number(40) {
		switch n := g.number(40); {
		case n == 39:
			h = append(h, reopen{})
		case n > 34 && sent != nil: // once more, as after a lost answer
			add(pick(g, sent...))
		case n > 31, n > 26 && kinds.Queues && !kinds.Transactions:
			d := pick(g, time.Microsecond, time.Second, 40*time.Second, time.Minute, time.Hour)
			h = append(h, pass(d))
			g.model.clock.pass(d)
		case n > 15 && kinds.Transactions:
			add(g.transaction())
		default:
			add(g.request())
		}
	}
	return h
}

func (g *generator) transaction() transaction {
	t := transaction{RollBack: pick(g, false, false, true)}
	before := g.model
	g.model = before.clone()
	for range g.number(7) {
		req := g.request()
		g.model.ask(req)
		t.Requests = append(t.Requests, req)
	}
	if all := g.model.readsFor(g.met); len(all) > 0 { // it must see its own writes
		t.Requests = append(t.Requests, pick(g, all...))
	}
	g.model = before
	return t
}

// number returns a number below n.
func (g *generator) number(n int) int { return g.rand.IntN(n) }

func pick[V any](g *generator, of ...V) V { return of[g.number(len(of))] }

// oneIn returns true once in n times.
func (g *generator) oneIn(n int) bool { return g.number(n) == n-1 }

// near returns a number that is usually v.
func (g *generator) near(v uint64) uint64 {
	if !g.oneIn(6) {
		return v
	}
	return pick(g, v+1, max(v, 1)-1, 0, 1, v+2, 1<<40, 1<<53+1, 1<<63-1, 1<<63)
}

// id returns one of a few ids, some of which are alike.
func (g *generator) id(kind string) string {
	return pick(g, kind+"1", kind+"2", kind+"3", kind+"1 ", strings.ToUpper(kind)+"1", kind+"10", kind)
}

// request draws until it has a request that the backend offers.
func (g *generator) request() any {
	for {
		if req := g.anyRequest(); g.met.offers(req) {
			return req
		}
	}
}

func (g *generator) anyRequest() any {
	if g.kinds.Owners && (!g.kinds.Events || pick(g, true, false)) {
		return g.ownerRequest()
	}
	return g.eventRequest()
}

func (g *generator) ownerRequest() any {
	owner, mode := "orders"+g.suffix, durable.EventHistory
	if pick(g, true, false) {
		owner, mode = "basket"+g.suffix, durable.Snapshot
	}
	img := g.model.owners[owner]
	if img == nil {
		img = &durable.Image{}
	}
	if g.oneIn(25) {
		owner += " stranger"
	}
	switch pick(g, "create", "fence", "receipt", "receipt", "receipt", "history", "pending", "load", "commit", "commit", "commit", "commit", "commit", "commit") {
	case "create":
		if g.oneIn(25) {
			mode = pick(g, durable.EventHistory, durable.Snapshot, "other")
		}
		return durable.CreateOwner{Owner: owner, Mode: mode, Fence: g.near(img.Fence)}
	case "fence":
		return pick(g, durable.AdvanceFence{Owner: owner, Next: true}, durable.AdvanceFence{Owner: owner, Fence: g.near(img.Fence + 1)})
	case "receipt":
		return durable.RecordReceipt{Owner: owner, Fence: g.near(img.Fence), Receipt: g.receipt(img)}
	case "history":
		return durable.ReadHistory{Owner: owner, After: uint64(g.number(7)), Limit: g.limit()}
	case "pending":
		return durable.ReadPending{Owner: owner, AfterAccepted: uint64(g.number(5)), AfterID: pick(g, "", g.id("e")), Limit: g.limit()}
	case "load":
		return durable.LoadOwner{Owner: owner, Parts: &durable.Parts{
			Inbox: pick(g, nil, []string{g.id("m")}, []string{"m2", "m1", "m1", "nothing"}), State: pick(g, true, false), Pending: pick(g, true, false),
			StateAfter: uint64(g.number(5)), HistoryLimit: g.limit(), PendingLimit: g.limit(), Receipts: pick(g, nil, []string{g.id("r")}, []string{"r2", "r1", "r1", "nothing"}),
		}}
	}
	c := durable.Commit{
		Owner: owner, ExpectedPosition: g.near(img.Position), Fence: g.near(img.Fence),
		Create: g.oneIn(3),
		Inbox:  durable.Inbox{ID: g.id("m"), Fingerprint: pick(g, []byte("sum"), []byte("sum"), []byte("sum"), nil, []byte{0xff, 0})},
	}
	if g.oneIn(25) {
		mode = pick(g, durable.EventHistory, durable.Snapshot)
	}
	if mode == durable.Snapshot {
		c.State = durable.Replace(g.payload())
	} else {
		for range 1 + g.number(3) {
			c.State.AppendEvents = append(c.State.AppendEvents, g.payload())
		}
	}
	for range g.number(4) {
		c.Effects = append(c.Effects, durable.Intent{ID: g.id("e"), Payload: g.payload(), Kind: pick(g, "mail", "mail", "mail", ""), NotBefore: pick(g, time.Time{}, time.Time{}, time.Time{}, time.Unix(1, 0))})
	}
	for range max(0, g.number(7)-4) {
		c.Receipts = append(c.Receipts, g.receipt(img))
	}
	return c
}

func (g *generator) limit() int { return pick(g, 0, 1, 1, 2, 3, durable.MaxPageLimit) }

// receipt returns a receipt, usually for an effect that exists.
func (g *generator) receipt(img *durable.Image) durable.TerminalReceipt {
	if len(img.Receipts) > 0 && pick(g, true, false, false) { // repeat one
		r := pick(g, img.Receipts...)
		return durable.TerminalReceipt{ID: r.ID, EffectID: r.EffectID, Outcome: r.Outcome, Payload: r.Payload}
	}
	effect := g.id("e")
	if len(img.Outbox) > 0 && !g.oneIn(10) {
		effect = pick(g, img.Outbox...).ID
	}
	return durable.TerminalReceipt{ID: g.id("r"), EffectID: effect, Outcome: pick(g, durable.Applied, durable.Applied, durable.Rejected), Payload: g.payload()}
}

func (g *generator) payload() durable.Payload {
	usual := payload("a")
	return pick(g, usual, usual, usual, usual, usual, usual, payload("b"), payload(""), durable.Payload{SchemaVersion: 2, CodecVersion: 3, Bytes: []byte("a")},
		durable.Payload{SchemaVersion: 1, CodecVersion: 4, Bytes: []byte("a")}, durable.Payload{SchemaVersion: 3, CodecVersion: 9, Bytes: []byte("a")}, durable.Payload{SchemaVersion: 3, CodecVersion: 2, Bytes: []byte{0, 0xff}})
}

func (g *generator) eventRequest() any {
	ns := countersign.Namespace{EventStore: "shop" + g.suffix, Name: "eu"}
	q := eventlog.Sequence{Namespace: ns, Name: pick(g, "orders", "orders", "orders", "")}
	observer := eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"}, Name: pick(g, "mailer", "mailer", "mailer", "Mailer")}
	key := receipt.Key{Namespace: ns, Occurrence: g.id("o"), Effect: pick(g, "e1", "e2")}
	source := pick(g, "a", "b", "c")
	if g.kinds.Queues && (!g.kinds.Events || g.number(3) == 0) {
		return g.queueRequest(ns)
	}
	switch pick(g, "append", "append", "append", "append", "with", "with", "with", "record", "constraint", "types", "claim", "claim", "save", "save", "save", "retry", "retry", "retry", "replay", "drop", "events", "events", "tail", "list", "receipt", "partitions") {
	case "with":
		return receipt.AppendWithReceipt{
			AppendEvents: g.appendTo(q), Occurrence: key.Occurrence, Effect: key.Effect,
			Epoch: pick(g, uint64(0), 1, 1<<53+1, 1<<63-1), Response: pick(g, nil, []byte(`null`), []byte(` {"a": 1}`), []byte(`{`)),
		}
	case "record":
		return receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 2}, Reasons: pick(g, nil, nil, []string{"sold out", "late", "late"}, []string{}), Response: pick(g, nil, []byte(`1`))}
	case "constraint":
		return g.constraint(ns.EventStore)
	case "types":
		return eventlog.RegisterEventTypes{EventStore: ns.EventStore, Types: []eventlog.EventType{
			{ID: pick(g, opened, "new", noted), Generation: pick(g, uint32(0), 2, 3), Schema: []byte(pick(g, `true`, `{"type":"integer"}`, `{"type": "integer"}`, `{"type":1}`))},
			{ID: pick(g, "newer", renamed), Schema: []byte(`true`)},
		}}
	case "claim":
		return eventlog.ClaimObserver{Key: observer, Holder: pick(g, "one", "one", "two"), StartAt: pick(g, uint64(0), 3), Lease: pick(g, 0, time.Second, time.Hour)}
	case "save":
		return g.save(observer)
	case "retry":
		return eventlog.RetryPartition{Key: observer, Source: source, Operator: "operator", Skip: g.oneIn(2), Event: uint64(g.number(4)), Reason: pick(g, "reason", "reason", "")}
	case "replay":
		return eventlog.ReplayObserver{Key: observer, Source: pick(g, "", source), From: uint64(g.number(5))}
	case "drop":
		return ns
	case "events":
		return eventlog.ReadEvents{Sequence: q, Filter: g.filter(), From: uint64(g.number(7)), Before: pick(g, 0, uint64(g.number(10))), Incarnation: pick(g, uint64(0), 0, 0, 0, countersign.MaxInteger), Limit: g.limit()}
	case "tail":
		return eventlog.ReadTail{Sequence: q, Filter: g.filter()}
	case "list":
		return receipt.ListReceipts{Namespace: ns, Occurrences: []string{"o2", key.Occurrence, "nothing", "o1", "o1"}}
	case "receipt":
		return key
	case "partitions":
		return eventlog.ReadPartitions{Key: observer, Source: pick(g, "", "", source), After: pick(g, "", "", "a"), AfterEvent: uint64(g.number(3)), Due: pick(g, true, false), Skipped: g.oneIn(3), Limit: g.limit()}
	}
	return g.appendTo(q)
}

func (g *generator) filter() eventlog.Filter {
	return eventlog.Filter{
		Source: pick(g, "", "", "a", "b", "A"), SourceType: pick(g, "", "", "", "t"), StreamType: pick(g, "", "", "s"), StreamID: pick(g, "", "", "1"),
		EventTypes: pick(g, nil, nil, []string{opened}, []string{renamed, closedType, renamed}), Tags: pick(g, nil, nil, []eventlog.Tag{{Value: "b"}}, []eventlog.Tag{{Name: "b", Value: "v"}, {Value: "b"}}, []eventlog.Tag{{Name: "b"}}),
	}
}

func (g *generator) appendTo(q eventlog.Sequence) eventlog.AppendEvents {
	req := eventlog.AppendEvents{Sequence: q}
	for range g.number(5) {
		e := eventlog.Event{
			Type: pick(g, opened, opened, renamed, renamed, closedType, noted), Source: pick(g, "a", "b", "c", "A"),
			SourceType: pick(g, "", "t"), StreamType: pick(g, "", "s"), StreamID: pick(g, "", "1", "2"),
			Content: []byte(pick(g, `{"name":"x"}`, `{"name":"y"}`, `{"name":"X","age":1}`, `{ "name" : "y","age":1.0 }`, `{"name":"z"}`, `{"name":"x","age":1e400}`)),
			Tags:    pick(g, nil, nil, []eventlog.Tag{{Value: "b"}}, []eventlog.Tag{{Name: "b", Value: "v"}, {Value: "b"}, {Name: "b", Value: "v"}}, []eventlog.Tag{{Name: "b"}}),
		}
		if e.Type == opened {
			e.Generation = pick(g, uint32(0), 0, 1, 2)
		}
		if g.oneIn(25) {
			e = pick(g, event("unknown", "a", `1`), event(opened, "b", `{"age":-1}`), event(renamed, "c", `{"name":null}`), event(renamed, "a", `{}`), event(noted, "", `1`), event(noted, "a", `{`), fullEvent("1"))
		}
		req.Events = append(req.Events, e)
	}
	next := uint64(len(g.model.events[q.Named()]))
	for range max(0, g.number(7)-4) {
		f := g.filter()
		scope := eventlog.Scope{Label: pick(g, "", "l"), Source: f.Source, SourceType: f.SourceType, StreamType: f.StreamType, StreamID: f.StreamID, EventTypes: f.EventTypes, Expected: eventlog.NoneYet()}
		if next > 0 && pick(g, true, true, false) {
			scope.Expected = eventlog.Seen(next - 1 - min(next-1, uint64(g.number(4))))
			if g.oneIn(2) {
				scope.Expected = eventlog.Tail{Next: next + uint64(g.number(8)/6), Last: next - 1, Found: pick(g, true, false)}.Expected()
			}
		}
		req.Scopes = append(req.Scopes, scope)
	}
	return req
}

func (g *generator) constraint(eventStore string) eventlog.RegisterConstraints {
	c := eventlog.Constraint{Name: pick(g, "c1", "c2"), Kind: pick(g, eventlog.UniqueValue, eventlog.UniqueValue, eventlog.UniqueEventType)}
	if g.oneIn(8) {
		return eventlog.RegisterConstraints{EventStore: eventStore, Remove: []string{c.Name}}
	}
	for _, typ := range pick(g, []string{opened}, []string{opened, renamed}, []string{renamed, opened}) {
		covered := eventlog.Covered{Type: typ}
		if c.Kind == eventlog.UniqueValue {
			covered.Properties = pick(g, []string{"name"}, []string{"/name"}, []string{"age", "name"})
		}
		c.Covers = append(c.Covers, covered)
	}
	c.RemovedBy = pick(g, nil, []string{closedType}, []string{closedType, noted})
	c.IgnoreCase = c.Kind == eventlog.UniqueValue && pick(g, true, false)
	c.Within = eventlog.Within{SourceType: g.oneIn(25), StreamType: pick(g, false, true), StreamID: pick(g, false, true)}
	return eventlog.RegisterConstraints{EventStore: eventStore, Constraints: []eventlog.Constraint{c}}
}

func (g *generator) save(key eventlog.ObserverKey) eventlog.SaveObserver {
	req := eventlog.SaveObserver{Key: key, Next: uint64(g.number(7)), Release: g.oneIn(12), Lease: pick(g, 0, time.Second, time.Hour), Incarnation: pick(g, uint64(0), 0, 5)}
	if o := g.model.observers[key]; o != nil {
		req.Fence = g.near(o.State.Fence)
	}
	for _, source := range pick(g, nil, []string{"a"}, []string{"b", "a"}) {
		p := eventlog.PartitionProgress{Source: source, From: uint64(g.number(5))}
		if o := g.model.observers[key]; o != nil && pick(g, true, true, false) { // it fails again
			p.From = o.Partitions[source].From
		}
		switch pick(g, "failed", "failed", "failed", "done", "") {
		case "failed":
			p.Failed, p.Error, p.Attempt, p.Outage = true, pick(g, "", "it fails"), pick(g, 0, 0, 1, 2), g.oneIn(4)
		case "done":
			p.Done = true
		}
		req.Partitions = append(req.Partitions, p)
	}
	return req
}
