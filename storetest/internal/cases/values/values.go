package values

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
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// Cases send values that a driver may change: names, bytes and numbers at their limits. Each
// sends as many of them as it can in one request.
var Cases = []suite.Case{
	{Group: "values", Name: "names_are_compared_byte_by_byte", Run: sendNames},
	{Group: "values", Name: "each_part_of_a_key_counts", Run: sendKeys},
	{Group: "values", Name: "sequences_are_kept_apart", Needs: []suite.Need{suite.NeedEvents}, Run: sendSequenceKeys},
	{Group: "values", Name: "each_field_of_a_filter_counts", Needs: []suite.Need{suite.NeedEvents}, Run: sendFilters},
	{Group: "values", Name: "pages_begin_and_end_exactly", Needs: []suite.Need{suite.NeedOwners}, Run: readEachPage},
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
	"a,b", "{a}", // a list of ids that is sent as one text must escape them
}

func sendNames(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	longest := func(n int) []string { // they differ in the last byte only
		return []string{sample.RandomLetters(n-1) + "1", sample.RandomLetters(n-1) + "2", sample.RandomRunes(n-1) + "1", sample.RandomRunes(n-1) + "2"}
	}
	pairs := slices.Clone(sample.Joined)
	for _, name := range append(longest(durable.MaxOwnerBytes), lookalikes...) {
		pairs = append(pairs, [2]string{name, name})
	}
	names := append(longest(countersign.MaxIdentityBytes), lookalikes...)
	if s.Has.Owners {
		sendOwnerNames(s, names, pairs)
	}
	if s.Has.Events {
		sendEventNames(s, names)
	}
	if s.Has.Events || s.Has.Receipts {
		sendSequenceNames(s, append(pairs, [2]string{names[0], names[1]}))
	}
	if s.Has.Observers {
		sendObserverNames(s, names)
	}
	if s.Has.Events {
		s.Send(model.Accepted, countersign.Namespace{EventStore: sample.Shop.EventStore, Name: "a"})
	}
	if s.Met[suite.NeedTriggers] {
		sendTriggerNames(s, names)
	}
	if s.Met.Meets(suite.NeedJobs) {
		sendJobNames(s, names)
	}
	s.Reopen()
}

func sendOwnerNames(s *session.Session, names []string, pairs [][2]string) {
	s.Helper()
	for i, p := range pairs {
		s.Exchange(durable.CreateOwner{Owner: p[0], Mode: durable.EventHistory, Fence: uint64(i)})
		if i > len(sample.Joined)+4 {
			continue // the longest names and those that could be joined are ids of records too
		}
		c := s.Commit(p[0], p[1])
		c.Effects = []durable.Intent{{ID: p[1], Payload: sample.Payload(fmt.Sprint("of pair ", i)), Kind: p[1]}}
		c.Receipts = []durable.TerminalReceipt{sample.Applied(p[1], p[1])}
		s.Send(model.Accepted, c)
	}
	s.Create("all", durable.Snapshot)
	for i, name := range names {
		c := s.Commit("all", name)
		c.Effects, c.Receipts = nil, nil
		if i == 0 {
			c.Effects = sample.Intents(names...)
			for _, done := range names[len(names)/2:] {
				c.Receipts = append(c.Receipts, sample.Applied(done, done))
			}
		}
		s.Send(model.Accepted, c)
	}
	s.Send(model.Accepted, durable.LoadOwner{Owner: "all", Parts: &durable.Parts{Inbox: names, Receipts: names}})
}

func sendEventNames(s *session.Session, names []string) {
	s.Helper()
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	var events []eventlog.Event
	for _, name := range names {
		events = append(events, eventlog.Event{
			Type: sample.Noted, Source: name, SourceType: name, StreamType: name, StreamID: name, Subject: name, CorrelationID: name, CausationID: name, CausedBy: name,
			Tags: []eventlog.Tag{{Value: name}, {Name: name, Value: name}, {Name: name}}, Content: []byte(`1`),
		})
	}
	s.Send(model.Accepted, sample.AppendOf(events...))
	for some := range slices.Chunk(names, eventlog.MaxScopes/2) {
		var scopes []eventlog.Scope
		for _, name := range some {
			scopes = append(scopes, eventlog.Scope{Source: name, Expected: eventlog.NoneYet()}, eventlog.Scope{SourceType: name, StreamType: name, StreamID: name, Expected: eventlog.NoneYet()})
		}
		s.Send("scopes_violated", eventlog.AppendEvents{Sequence: sample.Orders, Scopes: scopes})
	}
	for i, p := range sample.Joined {
		s.Send(model.Accepted, eventlog.RegisterEventTypes{EventStore: p[0], Types: []eventlog.EventType{{ID: p[1], Schema: []byte(fmt.Sprintf(`{"const":%d}`, i))}}})
	}
	for _, name := range names[:16] {
		s.Send(model.Accepted, eventlog.ReadTail{Sequence: sample.Orders, Filter: eventlog.Filter{Source: name, SourceType: name, StreamType: name, StreamID: name, Tags: []eventlog.Tag{{Name: name, Value: name}}}})
	}
}

// sendSequenceNames also uses the names for receipts.
func sendSequenceNames(s *session.Session, pairs [][2]string) {
	s.Helper()
	for i, p := range pairs {
		q := eventlog.Sequence{Namespace: sample.Shop, Name: p[1]}
		if i < len(sample.Joined) {
			q.Namespace.Name = p[0]
		}
		req := eventlog.AppendEvents{Sequence: q, Events: []eventlog.Event{sample.Event(sample.Noted, "a", fmt.Sprint(i))}}
		if !s.Has.Receipts {
			s.Send(model.Accepted, req)
			continue
		}
		if !s.Has.Events {
			req.Events = nil
		}
		s.Send(model.Accepted, receipt.AppendWithReceipt{AppendEvents: req, Occurrence: p[0], Effect: p[1]})
		if i < len(sample.Joined) { // in another namespace
			r := sample.Refusal(p[0], fmt.Sprint(i))
			r.Effect.Effect = p[1]
			s.Send(model.Accepted, r)
		}
	}
	if s.Has.Receipts {
		s.Send("unknown_receipt", receipt.Key{Namespace: sample.Shop, Occurrence: "iD", Effect: "iD"})
	}
}

func sendObserverNames(s *session.Session, names []string) {
	s.Helper()
	for _, name := range names[:16] {
		s.Send(model.Accepted, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: sample.Orders, Name: name}, Holder: name})
	}
	var partitions []eventlog.PartitionProgress
	for _, name := range names {
		partitions = append(partitions, sample.Failure(name, 1))
	}
	key := eventlog.ObserverKey{Sequence: sample.Orders, Name: names[0]}
	s.Send(model.Accepted, eventlog.SaveObserver{Key: key, Fence: 1, Next: 2, Partitions: partitions})
	s.Send(model.Accepted, eventlog.ReadPartitions{Key: key, After: "\u00e9", Limit: 3})
}

// oddJSON are valid JSON texts that a store might change.
var oddJSON = []string{
	`{"b":1,"a":2}`, `{"a":1,"a":2}`, ` {"a" : 1}  `, "\t\r\n[\n1 ,\t2\r\n]\n", `{"$set":{"a.b":1},"$":2,".":3,"":4,"_id":5}`, `"\u0000 \ud800 \udc00\ud800 \ud83d\ude00"`, `{"\u0000":"\u0000"}`,
	`123456789012345678901234567890.123456789012345678901234567890`, `9007199254740993`, `-0`, `1E400`, `1.0`, `"é e\u0301 \u00e9"`, `"\/ / \b\f\n\r\t\" \\"`, `"< > & \u2028 ` + "\u2028" + `"`,
	`null`, `true`, `""`, `{}`, `[]`, `{"a":null}`, strings.Repeat("[", 512) + strings.Repeat("]", 512), `"` + strings.Repeat("x", 60_000) + `"`, `"` + "\x7f\u0080\ufffe\U0010ffff" + `"`,
}

func sendContents(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	if s.Has.Owners {
		s.Create("orders", durable.EventHistory)
		s.Create("basket", durable.Snapshot)
		c := s.Commit("orders", "all")
		c.Inbox.Fingerprint, c.State, c.Effects, c.Receipts = sample.EveryByte(), durable.StateChange{}, nil, nil
		for i, b := range sample.Hostile {
			p, id := sample.Payload(b), fmt.Sprint(i)
			c.State.AppendEvents = append(c.State.AppendEvents, p)
			c.Effects = append(c.Effects, durable.Intent{ID: id, Payload: p}, durable.Intent{ID: id + " pending", Payload: p})
			c.Receipts = append(c.Receipts, durable.TerminalReceipt{ID: id, EffectID: id, Outcome: durable.Rejected, Payload: p})
		}
		s.Send(model.Accepted, c)
		s.Send(model.Duplicate, c)
		c.Inbox.Fingerprint = c.Inbox.Fingerprint[:255]
		s.Send("inbox_identity_conflict", c)
		for i := range sample.Hostile[16:] { // a parser could take neighbours for equal
			i += 16
			next := s.Commit("orders", "other")
			next.Effects = []durable.Intent{{ID: fmt.Sprint(i), Payload: sample.Payload(sample.Hostile[(i+1)%len(sample.Hostile)])}}
			s.Send(model.EffectConflict, next)
		}
		for i, b := range sample.Hostile[:9] {
			c := s.Commit("basket", fmt.Sprint(i))
			c.State = durable.Replace(sample.Payload(b))
			s.Send(model.Accepted, c)
			s.Send(model.Accepted, durable.LoadOwner{Owner: "basket"})
		}
	}
	if s.Has.Events {
		s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
		var events []eventlog.Event
		for _, content := range oddJSON {
			events = append(events, sample.Event(sample.Noted, "a", content))
		}
		s.Send(model.Accepted, sample.AppendOf(events...))
	}
	if s.Has.Receipts {
		for i := range oddJSON {
			with, without := s.Effect(fmt.Sprint("with events ", i), sample.Event(sample.Noted, "a", oddJSON[0])), sample.Refusal(fmt.Sprint("refused ", i), "b", "a", "b", "\x00", " ", oddJSON[i])
			with.Response, without.Response = []byte(oddJSON[i]), []byte(oddJSON[i])
			s.Send(model.Accepted, with)
			s.Send(model.Accepted, without)
			s.Send(model.Duplicate, with)
			s.Send(model.Duplicate, without)
			s.Send(model.Duplicate, with.Key())
			s.Send(model.Duplicate, without.Key)
		}
	}
	if s.Has.Observers {
		sendErrorTexts(s)
	}
	if s.Met.Meets(suite.NeedJobs) {
		sendJobContents(s)
	}
	s.Reopen()
}

// sendErrorTexts saves failures whose texts not every database can hold. The store may change them,
// but it must keep what stands before the first character that does not fit.
func sendErrorTexts(s *session.Session) {
	s.Helper()
	key := sample.Mailer
	key.Name = "errors"
	ctx := s.Context()
	if _, err := s.Store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "one"}); err != nil {
		s.Fatalf("claim: %v", err)
	}
	long := strings.Repeat("é", eventlog.MaxErrorBytes)
	for sent, kept := range map[string]string{
		"plain": "plain", "a\x00b": "a", "é\xff\xfe": "é", strings.Repeat("\xff\x00", 5000): "", long: long[:eventlog.MaxErrorBytes/2-2*utf8.UTFMax],
	} {
		p := sample.Failure("a", 1)
		p.Error = sent
		_, err := s.Store.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: 1, Partitions: []eventlog.PartitionProgress{p}})
		all, readErr := s.Store.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key})
		if err != nil || readErr != nil || len(all) != 1 {
			s.Fatalf("save the error %s: %v, %v", deep.Quote(sent), err, readErr)
		}
		if got := all[0].LastError; !strings.HasPrefix(got, kept) || len(got) > eventlog.MaxErrorBytes || !utf8.ValidString(got) || strings.Contains(got, "\x00") {
			s.Errorf("the error %s must begin with %s and be valid UTF-8 without NUL, it is %s", deep.Quote(sent), deep.Quote(kept), deep.Quote(got))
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

func sendNumbers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	if s.Has.Owners {
		var versions []durable.Intent
		for _, schema := range []uint32{1, 1<<16 - 1, 1 << 16, 1<<31 - 1} {
			for _, codec := range []uint32{1, 2, 1 << 16, 1<<31 - 1} {
				versions = append(versions, durable.Intent{ID: fmt.Sprint(schema, codec), Payload: durable.Payload{SchemaVersion: schema, CodecVersion: codec}})
			}
		}
		for i, at := range oddTimes {
			versions = append(versions, durable.Intent{ID: fmt.Sprint("at ", i), Payload: sample.Payload(""), NotBefore: at})
		}
		s.Create("orders", durable.EventHistory)
		for _, fence := range edges {
			owner := fmt.Sprint(fence)
			s.Send(model.Accepted, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory, Fence: fence})
			c := s.Commit(owner, "m1")
			c.Fence ^= 1 // the next integer, which may be the same float
			s.Send("stale_fence", c)
			c.Fence, c.Effects = fence, append(c.Effects, versions...)
			s.Send(model.Accepted, c)
			if s.Exchange(durable.AdvanceFence{Owner: "orders", Fence: fence}); fence > sample.FirstFence {
				s.Send("fence_did_not_advance", durable.AdvanceFence{Owner: "orders", Fence: fence})
			}
		}
	}
	if s.Has.Events {
		s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
		s.Send(model.Accepted, sample.Register(eventlog.EventType{ID: sample.Noted, Generation: eventlog.MaxGeneration, Schema: []byte(`true`)}))
		var events []eventlog.Event
		for _, at := range oddTimes {
			e := sample.FullEvent("1")
			e.Occurred, e.Generation = at, eventlog.MaxGeneration
			events = append(events, e)
		}
		s.Send(model.Accepted, sample.AppendOf(events...))
	}
	if s.Has.Observers {
		s.Send(model.Accepted, eventlog.ClaimObserver{Key: sample.Mailer, Holder: "one", Lease: time.Second})
		s.DB.Clock.Pass(time.Second - time.Microsecond)
		s.Send(model.ObserverHeld, eventlog.ClaimObserver{Key: sample.Mailer, Holder: "two"})
		s.DB.Clock.Pass(time.Microsecond)
		s.Send(model.Accepted, eventlog.ClaimObserver{Key: sample.Mailer, Holder: "two"})
		s.Send(model.Accepted, eventlog.SaveObserver{Key: sample.Mailer, Fence: 2, Partitions: []eventlog.PartitionProgress{sample.Failure("a", 0)}})
		for range 2 { // the partition is due after a second
			s.Send(model.Accepted, eventlog.ReadPartitions{Key: sample.Mailer, Due: true})
			s.DB.Clock.Pass(time.Second)
		}
		s.DB.Clock.Reset()
	}
	for _, n := range edges {
		if s.Has.Receipts {
			req := s.Effect(fmt.Sprint(n), sample.Notes(1)...)
			req.Epoch = n
			s.Send(model.Accepted, req)
		}
		if s.Has.Observers {
			key := sample.Mailer
			key.Name = fmt.Sprint(n)
			s.Send(model.Accepted, eventlog.ClaimObserver{Key: key, Holder: "one", StartAt: n, Lease: time.Duration(n)})
			s.Send(model.Accepted, eventlog.SaveObserver{Key: key, Fence: 1, Lease: time.Duration(n), Partitions: []eventlog.PartitionProgress{sample.Failure("a", n)}})
		}
	}
	if s.Met.Meets(suite.NeedJobs) {
		sendJobNumbers(s)
	}
	s.Reopen()
}

// over16Bits is a length that the default column for text or bytes of some databases can't hold.
const over16Bits = 1<<16 + 1

// sendLargest sends requests that are exactly at each limit, and requests that are one above it.
func sendLargest(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	both := func(at, above any) {
		s.Helper()
		s.Send(model.Accepted, at)
		s.Send(model.Malformed, above)
	}
	if s.Has.Owners {
		s.Create("orders", durable.EventHistory)
		c := s.Commit("orders", "heavy")
		c.State = durable.Append(randomPayload(durable.MaxPayloadBytes))
		c.Effects[0].Payload, c.Receipts[0].Payload = randomPayload(durable.MaxPayloadBytes), randomPayload(durable.MaxPayloadBytes)
		rest := &c.Effects[0].Payload
		rest.Bytes = rest.Bytes[:len(rest.Bytes)-(c.Size()-durable.MaxCommitBytes)]
		above := c
		above.Inbox.ID += "er"
		both(c, above)
		above = s.Commit("orders", "large")
		above.Effects[0].Payload = randomPayload(durable.MaxPayloadBytes + 1)
		s.Send(model.Malformed, above)
		r := sample.Applied("r", "pending of heavy")
		r.Payload = randomPayload(durable.MaxPayloadBytes + 1)
		s.Send(model.Malformed, durable.RecordReceipt{Owner: "orders", Fence: sample.FirstFence, Receipt: r})

		c = s.Commit("orders", "long fingerprint") // only the size of the commit limits it
		c.Inbox.Fingerprint = randomPayload(over16Bits).Bytes
		s.Send(model.Accepted, c)

		s.Create("basket", durable.EventHistory)
		c = s.Commit("basket", "many")
		c.Effects, c.Receipts = sample.Intents(sample.Numbered("e", 600)...), nil
		for _, e := range c.Effects[:398] {
			c.Receipts = append(c.Receipts, sample.Applied(e.ID, e.ID))
		}
		above = c
		above.Receipts = append(slices.Clone(c.Receipts), sample.Applied("one more", "e000599"))
		both(c, above)
		c = s.Commit("basket", "again")
		c.State, c.Effects, c.Receipts = sample.StateOf(durable.EventHistory, sample.Numbered("event", durable.MaxCommitItems)...), nil, nil
		s.Send(model.Accepted, c)
		s.Send(model.Accepted, durable.ReadHistory{Owner: "basket", After: 1}) // pages of the default size
		s.Send(model.Accepted, durable.ReadPending{Owner: "basket"})
		inbox := append(sample.Numbered("nothing", durable.MaxCommitItems-1), "many")
		both(durable.LoadOwner{Owner: "basket", Parts: &durable.Parts{Inbox: inbox, State: true, Pending: true}}, durable.LoadOwner{Owner: "basket", Parts: &durable.Parts{Inbox: append(inbox, "x")}})
	}
	if s.Has.Events {
		sendLargestEvents(s, both)
	}
	if s.Has.Receipts {
		long := strings.Repeat("x", receipt.MaxResponseBytes-2)
		at, above := sample.Effect("o"), sample.Effect("p")
		at.Response, above.Response = []byte(`"`+long+`"`), []byte(`"`+long+`" `)
		both(at, above)
		reasons := slices.Repeat([]string{"reason"}, receipt.MaxReasons)
		both(sample.Refusal("q", reasons...), sample.Refusal("r", append(reasons, "more")...))
		both(sample.Refusal("s", long+"xx"), sample.Refusal("t", long+"xx", "y"))
		ids := append(sample.Numbered("nothing", receipt.MaxOccurrences), "q")
		// A database may look for each id by itself, so the accepted request has a tenth of them.
		both(receipt.ListReceipts{Namespace: sample.Shop, Occurrences: ids[receipt.MaxOccurrences*9/10:]}, receipt.ListReceipts{Namespace: sample.Shop, Occurrences: ids})
		var many []any // more receipts of one occurrence than a database may return at once
		for _, id := range sample.Numbered("effect", 300) {
			r := sample.Refusal("many")
			r.Effect.Effect = id
			many = append(many, r)
		}
		if s.Has.Transactions { // one transaction is faster
			many = []any{model.Transaction{Requests: many}}
		}
		for _, req := range many {
			s.Exchange(req)
		}
	}
	if s.Has.Observers {
		var partitions []eventlog.PartitionProgress
		for _, source := range sample.Numbered("s", eventlog.DefaultPageLimit+1) {
			partitions = append(partitions, sample.Failure(source, 1))
		}
		s.Send(model.Accepted, eventlog.ClaimObserver{Key: sample.Mailer, Holder: "one"})
		both(eventlog.SaveObserver{Key: sample.Mailer, Fence: 1, Partitions: partitions}, eventlog.SaveObserver{Key: sample.Mailer, Fence: 1, Partitions: make([]eventlog.PartitionProgress, eventlog.MaxPartitionSave+1)})
		s.Send(model.Accepted, eventlog.ReadPartitions{Key: sample.Mailer})
	}
	if s.Met[suite.NeedTriggers] {
		sendLargestTrigger(s)
	}
	if s.Met.Meets(suite.NeedJobs) {
		sendLargestJobs(s, both)
	}
	s.Reopen()
}

func sendLargestEvents(s *session.Session, both func(at, above any)) {
	s.Helper()
	sized := func(size int) eventlog.Event { // an event of that size
		e := sample.FullEvent("1")
		e.Content = []byte(`"` + strings.Repeat("x", size-(e.Size()-len(e.Content))-2) + `"`)
		return e
	}
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	both(sample.AppendOf(sample.Notes(eventlog.MaxEvents)...), sample.AppendOf(sample.Notes(eventlog.MaxEvents+1)...))
	largest := sized(eventlog.MaxEventBytes)
	both(sample.AppendOf(largest, largest, largest), sample.AppendOf(largest, largest, largest, sample.Notes(1)[0])) // MaxBatchBytes
	both(sample.AppendOf(largest), sample.AppendOf(sized(eventlog.MaxEventBytes+1)))                                 // now there are more than a page holds
	s.Send(model.Accepted, eventlog.ReadEvents{Sequence: sample.Orders})                                             // as many as the default limit
	var tags []eventlog.Tag
	var scopes []eventlog.Scope
	for _, id := range sample.Numbered("t", eventlog.MaxTags) {
		tags = append(tags, eventlog.Tag{Name: "tag", Value: id})
		scopes = append(scopes, eventlog.Scope{Source: id, Expected: eventlog.NoneYet()})
	}
	at, above := sample.FullEvent("2"), sample.FullEvent("2")
	at.Tags, above.Tags = tags, slices.Concat(tags, []eventlog.Tag{{Value: "one more"}})
	both(sample.AppendOf(at), sample.AppendOf(above))
	within := eventlog.AppendEvents{Sequence: sample.Orders, Scopes: scopes}
	more := eventlog.AppendEvents{Sequence: sample.Orders, Scopes: append(scopes, scopes[0])}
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
func sendMalformed(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	all := s.Samples()
	if s.Has.Receipts {
		all = append(all, sample.Effect("there", sample.Notes(1)...), sample.Refusal("there", "reason"))
	}
	sent := 0
	for _, req := range all {
		if _, ok := req.(model.Transaction); ok {
			continue
		}
		deep.Damaged(req, func(field string, bad any) {
			err := bad.(interface{ Check() error }).Check()
			if err == nil {
				return
			}
			sent++
			if got := s.Exchange(bad); got.Err != nil && !errors.Is(got.Err, countersign.ErrMalformed) {
				s.Failf(bad, "%s is malformed: want ErrMalformed, got %v", field, got.Err)
			}
		})
	}
	s.Logf("%d malformed requests", sent)
	s.Reopen()
}

// These are the parts of the value cases about triggers and jobs.

// newJobs registers the trigger "a", and returns a request that records a job for each id.
func newJobs(s *session.Session, ids ...string) occurrence.RecordOccurrences {
	s.Helper()
	s.Exchange(sample.RegisterTriggers(sample.AnyPayload("a")))
	jobs := occurrence.RecordOccurrences{Scope: sample.Queue}
	for i, id := range ids {
		jobs.Records = append(jobs.Records, occurrence.Record{Trigger: "a", IdempotencyID: id, Payload: fmt.Append(nil, i)})
	}
	return jobs
}

func sendTriggerNames(s *session.Session, names []string) {
	s.Helper()
	req := sample.RegisterTriggers()
	for _, name := range names {
		req.Triggers = append(req.Triggers, sample.AnyPayload(name))
	}
	s.Send(model.Accepted, req)
}

// sendJobNames also claims the jobs. Their order keys differ, so none waits for another.
func sendJobNames(s *session.Session, names []string) {
	s.Helper()
	jobs := newJobs(s, names...)
	for i, name := range names {
		jobs.Records[i].OrderKey = name
	}
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: len(names)})
	s.Send(model.Accepted, s.Met.FitAll(jobs))
	s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: names[0], Max: len(names)})
}

func sendJobContents(s *session.Session) {
	s.Helper()
	jobs := newJobs(s, sample.Numbered("job", len(oddJSON))...)
	for i, content := range oddJSON {
		jobs.Records[i].Payload = []byte(content)
	}
	s.Send(model.Accepted, jobs)
}

func sendJobNumbers(s *session.Session) {
	s.Helper()
	jobs := newJobs(s, sample.Numbered("job", len(oddTimes))...)
	for i, at := range oddTimes {
		jobs.Records[i].NotBefore = at
		jobs.Records[i].Priority = []int{occurrence.MaxPriority, -occurrence.MaxPriority}[i%2]
	}
	s.Send(model.Accepted, jobs)
}

func sendLargestTrigger(s *session.Session) {
	s.Helper()
	schema := `{"description":"` + sample.RandomLetters(over16Bits) + `"}`
	largest := trigger.Trigger{ID: "largest", Name: sample.LongText("name", trigger.MaxNameBytes), Schema: []byte(schema)}
	s.Send(model.Accepted, sample.RegisterTriggers(largest))
}

func sendLargestJobs(s *session.Session, both func(at, above any)) {
	s.Helper()
	sized := func(size int) occurrence.RecordOccurrences {
		jobs := newJobs(s, fmt.Sprint(size))
		jobs.Records[0].Payload = []byte(`"` + strings.Repeat("x", size-2) + `"`)
		return jobs
	}
	both(sized(occurrence.MaxPayloadBytes), sized(occurrence.MaxPayloadBytes+1))
}
