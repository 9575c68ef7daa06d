package storetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
)

// These cases send values that a driver may change: names, bytes and numbers at their limits. Each
// sends as many of them as it can in one request.
var valueCases = []Case{
	{Group: "values", Name: "names_are_compared_byte_by_byte", Run: sendNames},
	{Group: "values", Name: "longest_names_are_kept", Run: sendLongestNames},
	{Group: "values", Name: "contents_come_back_byte_by_byte", Run: sendContents},
	{Group: "values", Name: "numbers_and_times_are_exact", Run: sendNumbers},
	{Group: "values", Name: "largest_requests_are_accepted", Run: sendLargest},
	{Group: "values", Name: "malformed_requests_are_refused", Run: sendMalformed},
}

// lookalikes are names that differ, but that a person, a collation, a Unicode normal form or a
// pattern could take for equal.
var lookalikes = []string{
	"id", "ID", "Id", "id ", " id", "id\t", "id\n", "id\u00a0", "id\u200b", "\ufeffid", "i-d", "\uff49\uff44", "\u0131d", "\u0130d",
	"\u00e9", "e\u0301", "e", "\u00c9", "\u212b", "\u00c5", "A\u030a", "\ufb01", "fi", "\u00df", "ss", "SS", "\u03c3", "\u03c2", "\u03a3",
	"1", "01", "1.0", "10", "9", "%", "_", "*", "$set", "a.b", `'`, `''`, `"`, `\`, `\\`, "..", "/", "null", "\x01", "\U00010000", "\uffff",
}

func sendNames(t T, h Harness) {
	s := newSession(t, h)
	longest := func(n int) []string { // they differ in the last byte only
		return []string{randomLetters(n-1) + "1", randomLetters(n-1) + "2", randomRunes(n-1) + "1", randomRunes(n-1) + "2"}
	}
	pairs := slices.Clone(joined)
	for _, name := range append(longest(durable.MaxOwnerBytes), lookalikes...) {
		pairs = append(pairs, [2]string{name, name})
	}
	names := append(longest(countersign.MaxIdentityBytes), lookalikes...)
	if s.has.Owners {
		s.sendOwnerNames(names, pairs)
	}
	if s.has.Events {
		s.sendEventNames(names)
	}
	if s.has.Events || s.has.Receipts {
		s.sendSequenceNames(append(pairs, [2]string{names[0], names[1]}))
	}
	if s.has.Observers {
		s.sendObserverNames(names)
	}
	if s.has.Events {
		s.send(accepted, countersign.Namespace{EventStore: shop.EventStore, Name: "a"})
	}
	if s.met[needTriggers] {
		s.sendTriggerNames(names)
	}
	if s.met.meets(NeedJobs) {
		s.sendJobNames(names)
	}
	s.reopen()
}

func (s *session) sendOwnerNames(names []string, pairs [][2]string) {
	s.Helper()
	for i, p := range pairs {
		s.exchange(durable.CreateOwner{Owner: p[0], Mode: durable.EventHistory, Fence: uint64(i)})
		if i > len(joined)+4 {
			continue // the longest names and those that could be joined are ids of records too
		}
		c := s.commit(p[0], p[1])
		c.Effects = []durable.Intent{{ID: p[1], Payload: payload(fmt.Sprint("of pair ", i)), Kind: p[1]}}
		c.Receipts = []durable.TerminalReceipt{applied(p[1], p[1])}
		s.send(accepted, c)
	}
	s.create("all", durable.Snapshot)
	for i, name := range names {
		c := s.commit("all", name)
		c.Effects, c.Receipts = nil, nil
		if i == 0 {
			c.Effects = intents(names...)
			for _, done := range names[len(names)/2:] {
				c.Receipts = append(c.Receipts, applied(done, done))
			}
		}
		s.send(accepted, c)
	}
}

func (s *session) sendEventNames(names []string) {
	s.Helper()
	s.send(accepted, register(standardTypes...))
	var events []eventlog.Event
	for _, name := range names {
		events = append(events, eventlog.Event{
			Type: noted, Source: name, SourceType: name, StreamType: name, StreamID: name, Subject: name, CorrelationID: name, CausationID: name, CausedBy: name,
			Tags: []eventlog.Tag{{Value: name}, {Name: name, Value: name}, {Name: name}}, Content: []byte(`1`),
		})
	}
	s.send(accepted, appendOf(events...))
	for some := range slices.Chunk(names, eventlog.MaxScopes/2) {
		var scopes []eventlog.Scope
		for _, name := range some {
			scopes = append(scopes, eventlog.Scope{Source: name, Expected: eventlog.NoneYet()}, eventlog.Scope{SourceType: name, StreamType: name, StreamID: name, Expected: eventlog.NoneYet()})
		}
		s.send("scopes_violated", eventlog.AppendEvents{Sequence: orders, Scopes: scopes})
	}
	for i, p := range joined {
		s.send(accepted, eventlog.RegisterEventTypes{EventStore: p[0], Types: []eventlog.EventType{{ID: p[1], Schema: []byte(fmt.Sprintf(`{"const":%d}`, i))}}})
	}
	for _, name := range names[:16] {
		s.send(accepted, eventlog.ReadTail{Sequence: orders, Filter: eventlog.Filter{Source: name, SourceType: name, StreamType: name, StreamID: name, Tags: []eventlog.Tag{{Name: name, Value: name}}}})
	}
}

// sendSequenceNames also uses the names for receipts.
func (s *session) sendSequenceNames(pairs [][2]string) {
	s.Helper()
	for i, p := range pairs {
		q := eventlog.Sequence{Namespace: shop, Name: p[1]}
		if i < len(joined) {
			q.Namespace.Name = p[0]
		}
		req := eventlog.AppendEvents{Sequence: q, Events: []eventlog.Event{event(noted, "a", fmt.Sprint(i))}}
		if !s.has.Receipts {
			s.send(accepted, req)
			continue
		}
		if !s.has.Events {
			req.Events = nil
		}
		s.send(accepted, receipt.AppendWithReceipt{AppendEvents: req, Occurrence: p[0], Effect: p[1]})
		if i < len(joined) { // in another namespace
			r := refusal(p[0], fmt.Sprint(i))
			r.Effect.Effect = p[1]
			s.send(accepted, r)
		}
	}
	if s.has.Receipts {
		s.send("unknown_receipt", receipt.Key{Namespace: shop, Occurrence: "iD", Effect: "iD"})
	}
}

func (s *session) sendObserverNames(names []string) {
	s.Helper()
	for _, name := range names[:16] {
		s.send(accepted, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: orders, Name: name}, Holder: name})
	}
	var partitions []eventlog.PartitionProgress
	for _, name := range names {
		partitions = append(partitions, failure(name, 1))
	}
	key := eventlog.ObserverKey{Sequence: orders, Name: names[0]}
	s.send(accepted, eventlog.SaveObserver{Key: key, Fence: 1, Next: 2, Partitions: partitions})
	s.send(accepted, eventlog.ReadPartitions{Key: key, After: "\u00e9", Limit: 3})
}

// oddJSON are valid JSON texts that a store might change.
var oddJSON = []string{
	`{"b":1,"a":2}`, `{"a":1,"a":2}`, ` {"a" : 1}  `, "\t\r\n[\n1 ,\t2\r\n]\n", `{"$set":{"a.b":1},"$":2,".":3,"":4,"_id":5}`, `"\u0000 \ud800 \udc00\ud800 \ud83d\ude00"`, `{"\u0000":"\u0000"}`,
	`123456789012345678901234567890.123456789012345678901234567890`, `9007199254740993`, `-0`, `1E400`, `1.0`, `"é e\u0301 \u00e9"`, `"\/ / \b\f\n\r\t\" \\"`, `"< > & \u2028 ` + "\u2028" + `"`,
	`null`, `true`, `""`, `{}`, `[]`, `{"a":null}`, strings.Repeat("[", 512) + strings.Repeat("]", 512), `"` + strings.Repeat("x", 60_000) + `"`, `"` + "\x7f\u0080\ufffe\U0010ffff" + `"`,
}

func sendContents(t T, h Harness) {
	s := newSession(t, h)
	if s.has.Owners {
		s.create("orders", durable.EventHistory)
		s.create("basket", durable.Snapshot)
		c := s.commit("orders", "all")
		c.Inbox.Fingerprint, c.State, c.Effects, c.Receipts = everyByte(), durable.StateChange{}, nil, nil
		for i, b := range hostile {
			p, id := payload(b), fmt.Sprint(i)
			c.State.AppendEvents = append(c.State.AppendEvents, p)
			c.Effects = append(c.Effects, durable.Intent{ID: id, Payload: p}, durable.Intent{ID: id + " pending", Payload: p})
			c.Receipts = append(c.Receipts, durable.TerminalReceipt{ID: id, EffectID: id, Outcome: durable.Rejected, Payload: p})
		}
		s.send(accepted, c)
		s.send(duplicate, c)
		c.Inbox.Fingerprint = c.Inbox.Fingerprint[:255]
		s.send("inbox_identity_conflict", c)
		for i := range hostile[16:] { // a parser could take neighbours for equal
			i += 16
			next := s.commit("orders", "other")
			next.Effects = []durable.Intent{{ID: fmt.Sprint(i), Payload: payload(hostile[(i+1)%len(hostile)])}}
			s.send(effectConflict, next)
		}
		for i, b := range hostile[:9] {
			c := s.commit("basket", fmt.Sprint(i))
			c.State = durable.Replace(payload(b))
			s.send(accepted, c)
			s.send(accepted, durable.LoadOwner{Owner: "basket"})
		}
	}
	if s.has.Events {
		s.send(accepted, register(standardTypes...))
		var events []eventlog.Event
		for _, content := range oddJSON {
			events = append(events, event(noted, "a", content))
		}
		s.send(accepted, appendOf(events...))
	}
	if s.has.Receipts {
		for i := range oddJSON {
			with, without := s.effect(fmt.Sprint("with events ", i), event(noted, "a", oddJSON[0])), refusal(fmt.Sprint("refused ", i), "b", "a", "b", "\x00", " ", oddJSON[i])
			with.Response, without.Response = []byte(oddJSON[i]), []byte(oddJSON[i])
			s.send(accepted, with)
			s.send(accepted, without)
			s.send(duplicate, with)
			s.send(duplicate, without)
			s.send(duplicate, with.Key())
			s.send(duplicate, without.Key)
		}
	}
	if s.has.Observers {
		s.sendErrorTexts()
	}
	if s.met.meets(NeedJobs) {
		s.sendJobContents()
	}
	s.reopen()
}

// sendErrorTexts saves failures whose texts not every database can hold. The store may change them,
// but it must keep what stands before the first character that does not fit.
func (s *session) sendErrorTexts() {
	s.Helper()
	key := mailer
	key.Name = "errors"
	ctx := s.Context()
	if _, err := s.store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "one"}); err != nil {
		s.Fatalf("claim: %v", err)
	}
	long := strings.Repeat("é", eventlog.MaxErrorBytes)
	for sent, kept := range map[string]string{
		"plain": "plain", "a\x00b": "a", "é\xff\xfe": "é", strings.Repeat("\xff\x00", 5000): "", long: long[:eventlog.MaxErrorBytes/2-2*utf8.UTFMax],
	} {
		p := failure("a", 1)
		p.Error = sent
		_, err := s.store.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: 1, Partitions: []eventlog.PartitionProgress{p}})
		all, readErr := s.store.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key})
		if err != nil || readErr != nil || len(all) != 1 {
			s.Fatalf("save the error %s: %v, %v", quote(sent), err, readErr)
		}
		if got := all[0].LastError; !strings.HasPrefix(got, kept) || len(got) > eventlog.MaxErrorBytes || !utf8.ValidString(got) || strings.Contains(got, "\x00") {
			s.Errorf("the error %s must begin with %s and be valid UTF-8 without NUL, it is %s", quote(sent), quote(kept), quote(got))
		}
	}
}

// edges are values at which a driver may truncate an integer or convert it to a float.
var edges = []uint64{0, 1, 1<<31 - 1, 1 << 31, 1<<32 + 1, 1 << 53, 1<<53 + 1, 1<<63 - 2, 1<<63 - 1}

// oddTimes are times that a store may round, move to another time zone or not know.
var oddTimes = []time.Time{
	{}, time.Date(2026, 1, 2, 3, 4, 5, 678_901_999, time.UTC), time.Date(2026, 1, 2, 3, 4, 5, 1_000, time.FixedZone("east", 9*3600)), time.Date(1969, 12, 31, 23, 59, 59, 999_999_999, time.UTC),
	time.Date(1, 1, 1, 0, 0, 0, 1_000, time.UTC), time.Date(9999, 12, 31, 23, 59, 59, 999_999_000, time.UTC), time.Date(1582, 10, 10, 0, 0, 0, 0, time.UTC), time.Unix(0, 0),
}

func sendNumbers(t T, h Harness) {
	s := newSession(t, h)
	if s.has.Owners {
		var versions []durable.Intent
		for _, schema := range []uint32{1, 1<<16 - 1, 1 << 16, 1<<31 - 1} {
			for _, codec := range []uint32{1, 2, 1 << 16, 1<<31 - 1} {
				versions = append(versions, durable.Intent{ID: fmt.Sprint(schema, codec), Payload: durable.Payload{SchemaVersion: schema, CodecVersion: codec}})
			}
		}
		for i, at := range oddTimes {
			versions = append(versions, durable.Intent{ID: fmt.Sprint("at ", i), Payload: payload(""), NotBefore: at})
		}
		s.create("orders", durable.EventHistory)
		for _, fence := range edges {
			owner := fmt.Sprint(fence)
			s.send(accepted, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory, Fence: fence})
			c := s.commit(owner, "m1")
			c.Fence ^= 1 // the next integer, which may be the same float
			s.send("stale_fence", c)
			c.Fence, c.Effects = fence, append(c.Effects, versions...)
			s.send(accepted, c)
			if s.exchange(durable.AdvanceFence{Owner: "orders", Fence: fence}); fence > firstFence {
				s.send("fence_did_not_advance", durable.AdvanceFence{Owner: "orders", Fence: fence})
			}
		}
	}
	if s.has.Events {
		s.send(accepted, register(standardTypes...))
		s.send(accepted, register(eventlog.EventType{ID: noted, Generation: eventlog.MaxGeneration, Schema: []byte(`true`)}))
		var events []eventlog.Event
		for _, at := range oddTimes {
			e := fullEvent("1")
			e.Occurred, e.Generation = at, eventlog.MaxGeneration
			events = append(events, e)
		}
		s.send(accepted, appendOf(events...))
	}
	if s.has.Observers {
		s.send(accepted, eventlog.ClaimObserver{Key: mailer, Holder: "one", Lease: time.Second})
		s.db.clock.pass(time.Second - time.Microsecond)
		s.send(observerHeld, eventlog.ClaimObserver{Key: mailer, Holder: "two"})
		s.db.clock.pass(time.Microsecond)
		s.send(accepted, eventlog.ClaimObserver{Key: mailer, Holder: "two"})
		s.send(accepted, eventlog.SaveObserver{Key: mailer, Fence: 2, Partitions: []eventlog.PartitionProgress{failure("a", 0)}})
		for range 2 { // the partition is due after a second
			s.send(accepted, eventlog.ReadPartitions{Key: mailer, Due: true})
			s.db.clock.pass(time.Second)
		}
		s.db.clock.reset()
	}
	for _, n := range edges {
		if s.has.Receipts {
			req := s.effect(fmt.Sprint(n), notes(1)...)
			req.Epoch = n
			s.send(accepted, req)
		}
		if s.has.Observers {
			key := mailer
			key.Name = fmt.Sprint(n)
			s.send(accepted, eventlog.ClaimObserver{Key: key, Holder: "one", StartAt: n, Lease: time.Duration(n)})
			s.send(accepted, eventlog.SaveObserver{Key: key, Fence: 1, Lease: time.Duration(n), Partitions: []eventlog.PartitionProgress{failure("a", n)}})
		}
	}
	if s.met.meets(NeedJobs) {
		s.sendJobNumbers()
	}
	s.reopen()
}

// sendLargest sends requests that are exactly at each limit, and requests that are one above it.
func sendLargest(t T, h Harness) {
	s := newSession(t, h)
	both := func(at, above any) {
		s.Helper()
		s.send(accepted, at)
		s.send(malformed, above)
	}
	if s.has.Owners {
		s.create("orders", durable.EventHistory)
		c := s.commit("orders", "heavy")
		c.State = durable.Append(randomPayload(durable.MaxPayloadBytes))
		c.Effects[0].Payload, c.Receipts[0].Payload = randomPayload(durable.MaxPayloadBytes), randomPayload(durable.MaxPayloadBytes)
		rest := &c.Effects[0].Payload
		rest.Bytes = rest.Bytes[:len(rest.Bytes)-(c.Size()-durable.MaxCommitBytes)]
		above := c
		above.Inbox.ID += "er"
		both(c, above)
		above = s.commit("orders", "large")
		above.Effects[0].Payload = randomPayload(durable.MaxPayloadBytes + 1)
		s.send(malformed, above)
		r := applied("r", "pending of heavy")
		r.Payload = randomPayload(durable.MaxPayloadBytes + 1)
		s.send(malformed, durable.RecordReceipt{Owner: "orders", Fence: firstFence, Receipt: r})

		s.create("basket", durable.EventHistory)
		c = s.commit("basket", "many")
		c.Effects, c.Receipts = intents(numbered("e", 600)...), nil
		for _, e := range c.Effects[:398] {
			c.Receipts = append(c.Receipts, applied(e.ID, e.ID))
		}
		above = c
		above.Receipts = append(slices.Clone(c.Receipts), applied("one more", "e000599"))
		both(c, above)
		c = s.commit("basket", "again")
		c.State, c.Effects, c.Receipts = stateOf(durable.EventHistory, numbered("event", durable.MaxCommitItems)...), nil, nil
		s.send(accepted, c)
		s.send(accepted, durable.ReadHistory{Owner: "basket", After: 1}) // pages of the default size
		s.send(accepted, durable.ReadPending{Owner: "basket"})
		inbox := append(numbered("nothing", durable.MaxCommitItems-1), "many")
		both(durable.LoadOwner{Owner: "basket", Parts: &durable.Parts{Inbox: inbox, State: true, Pending: true}}, durable.LoadOwner{Owner: "basket", Parts: &durable.Parts{Inbox: append(inbox, "x")}})
	}
	if s.has.Events {
		s.sendLargestEvents(both)
	}
	if s.has.Receipts {
		long := strings.Repeat("x", receipt.MaxResponseBytes-2)
		at, above := effect("o"), effect("p")
		at.Response, above.Response = []byte(`"`+long+`"`), []byte(`"`+long+`" `)
		both(at, above)
		reasons := slices.Repeat([]string{"reason"}, receipt.MaxReasons)
		both(refusal("q", reasons...), refusal("r", append(reasons, "more")...))
		both(refusal("s", long+"xx"), refusal("t", long+"xx", "y"))
		ids := append(numbered("nothing", receipt.MaxOccurrences), "q")
		// A database may look for each id by itself, so the accepted request has a tenth of them.
		both(receipt.ListReceipts{Namespace: shop, Occurrences: ids[receipt.MaxOccurrences*9/10:]}, receipt.ListReceipts{Namespace: shop, Occurrences: ids})
		var many []any // more receipts of one occurrence than a database may return at once
		for _, id := range numbered("effect", 300) {
			r := refusal("many")
			r.Effect.Effect = id
			many = append(many, r)
		}
		if s.has.Transactions { // one transaction is faster
			many = []any{transaction{Requests: many}}
		}
		for _, req := range many {
			s.exchange(req)
		}
	}
	if s.has.Observers {
		var partitions []eventlog.PartitionProgress
		for _, source := range numbered("s", eventlog.DefaultPageLimit+1) {
			partitions = append(partitions, failure(source, 1))
		}
		s.send(accepted, eventlog.ClaimObserver{Key: mailer, Holder: "one"})
		both(eventlog.SaveObserver{Key: mailer, Fence: 1, Partitions: partitions}, eventlog.SaveObserver{Key: mailer, Fence: 1, Partitions: make([]eventlog.PartitionProgress, eventlog.MaxPartitionSave+1)})
		s.send(accepted, eventlog.ReadPartitions{Key: mailer})
	}
	if s.met.meets(NeedJobs) {
		s.sendLargestJobs(both)
	}
	s.reopen()
}

func (s *session) sendLargestEvents(both func(at, above any)) {
	s.Helper()
	sized := func(size int) eventlog.Event { // an event of that size
		e := fullEvent("1")
		e.Content = []byte(`"` + strings.Repeat("x", size-(e.Size()-len(e.Content))-2) + `"`)
		return e
	}
	s.send(accepted, register(standardTypes...))
	both(appendOf(notes(eventlog.MaxEvents)...), appendOf(notes(eventlog.MaxEvents+1)...))
	largest := sized(eventlog.MaxEventBytes)
	both(appendOf(largest, largest, largest), appendOf(largest, largest, largest, notes(1)[0])) // MaxBatchBytes
	both(appendOf(largest), appendOf(sized(eventlog.MaxEventBytes+1)))                          // now there are more than a page holds
	s.send(accepted, eventlog.ReadEvents{Sequence: orders})                                     // as many as the default limit
	var tags []eventlog.Tag
	var scopes []eventlog.Scope
	for _, id := range numbered("t", eventlog.MaxTags) {
		tags = append(tags, eventlog.Tag{Name: "tag", Value: id})
		scopes = append(scopes, eventlog.Scope{Source: id, Expected: eventlog.NoneYet()})
	}
	at, above := fullEvent("2"), fullEvent("2")
	at.Tags, above.Tags = tags, slices.Concat(tags, []eventlog.Tag{{Value: "one more"}})
	both(appendOf(at), appendOf(above))
	within := eventlog.AppendEvents{Sequence: orders, Scopes: scopes}
	more := eventlog.AppendEvents{Sequence: orders, Scopes: append(scopes, scopes[0])}
	both(within, more)
}

// randomPayload returns a payload of n random bytes, which do not compress.
func randomPayload(n int) durable.Payload {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(n), byte(n >> 8)}).Read(b)
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: b}
}

// sendMalformed damages each field of each request. A malformed request must be refused before
// anything is read, and must leave nothing behind. Only an effect that has a receipt is answered
// with it.
func sendMalformed(t T, h Harness) {
	s := newSession(t, h)
	all := s.samples()
	if s.has.Receipts {
		all = append(all, effect("there", notes(1)...), refusal("there", "reason"))
	}
	sent := 0
	for _, req := range all {
		if _, ok := req.(transaction); ok {
			continue
		}
		damaged(req, func(field string, bad any) {
			err := bad.(interface{ Check() error }).Check()
			if err == nil {
				return
			}
			sent++
			if got := s.exchange(bad); got.err != nil && !errors.Is(got.err, countersign.ErrMalformed) {
				s.failf(bad, "%s is malformed: want ErrMalformed, got %v", field, got.err)
			}
		})
	}
	s.Logf("%d malformed requests", sent)
	s.reopen()
}
