package limits

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// More than a claim of package engine looks at in one step.
const (
	manyJobs   = 300
	manyKeys   = 140
	manyQueues = 36
)

func takeTurns(t suite.T, h suite.Harness) {
	endpoint := perKey(concurrent("endpoint", 100))
	w := newWorld(t, h, deployment{"single": {endpoint}, "batch": {endpoint}, "urgent": {endpoint}, "queues": {endpoint}})
	keys := []string{"", "k", "l"}
	record := func(queue countersign.Scope, kind string, priority, each int) {
		t.Helper()
		var all []occurrence.Record
		for _, key := range keys {
			names := numbered(fmt.Sprintf("%s-%s-%d-%s", kind, queue.Namespace, priority, key), each)
			all = append(all, like(occurrence.Record{Trigger: kind, LimitKey: key, Priority: priority}, names)...)
		}
		w.recordAll(queue, all)
	}
	claimOne := func(kind string) *job {
		t.Helper()
		return w.claim(w.request(allQueues, 1, kind))[0]
	}
	expectRounds := func(started []*job) {
		t.Helper()
		for round := range slices.Chunk(started, len(keys)) {
			for _, key := range keys {
				if !slices.ContainsFunc(round, func(j *job) bool { return j.LimitKey == key }) {
					w.failf("the key %q has missed a turn: %s", key, namesOf(started))
				}
			}
		}
	}

	// The turns hold over all workers.
	record(north, "single", 0, 2)
	expectRounds(w.drain(w.request(allQueues, 1, "single")))

	record(north, "batch", 0, 4)
	expectRounds(w.claim(w.request(allQueues, len(keys), "batch")))
	expectRounds(w.claim(w.request(allQueues, len(keys), "batch")))

	// Each priority has its own turns, so urgent jobs in between let no key starve.
	record(north, "urgent", -1, 2)
	var patient []*job
	for n := range 2 * len(keys) {
		name := fmt.Sprint("urgent", n)
		w.recordAll(north, like(occurrence.Record{Trigger: "urgent", LimitKey: keys[n%2], Priority: n % 2}, name))
		if first := claimOne("urgent"); first.name != name {
			w.failf("job %s has started before one of a higher priority", first.name)
		}
		patient = append(patient, claimOne("urgent"))
	}
	expectRounds(patient)

	// A queue gets no more turns for having more keys.
	record(north, "queues", 0, 1)
	w.record(south, "queues", "k", numbered("south", len(keys)))
	for pair := range slices.Chunk(w.drain(w.request(allQueues, 1, "queues")), 2) {
		if pair[0].queue == pair[1].queue {
			w.failf("the jobs %s of one queue have started while the other queue had its turn", namesOf(pair))
		}
	}
}

func combineOrderKeys(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": {perKey(concurrent("endpoint", 1))}})
	w.record(north, "a", "full", "holder")
	w.expect("holder")
	w.recordAll(north, []occurrence.Record{
		{Trigger: "a", IdempotencyID: "first", OrderKey: "order", LimitKey: "full"},
		{Trigger: "a", IdempotencyID: "second", OrderKey: "order", LimitKey: "free", Priority: 1},
		{Trigger: "a", IdempotencyID: "third", OrderKey: "order"},
		{Trigger: "a", IdempotencyID: "fourth", OrderKey: "order", LimitKey: "full"},
		{Trigger: "a", IdempotencyID: "unordered", LimitKey: "free"},
	})
	w.expect("unordered")
	w.complete(w.job("holder"))
	w.expect("first")
	w.complete(w.job("first"))
	w.expect("")
	w.complete(w.job("unordered"))
	for _, name := range []string{"second", "third", "fourth"} {
		w.expect(name)
		w.complete(w.job(name))
	}
}

// passBacklogs puts one job that can start behind many that can't, in each way in which a job becomes due.
func passBacklogs(t suite.T, h suite.Harness) {
	endpoint := perKey(concurrent("endpoint", 1))
	w := newWorld(t, h, deployment{"a": {endpoint}})
	w.record(north, "a", "full", "holder")
	w.record(north, "a", "", "keyless")
	w.expect("holder keyless")
	for n, backlog := range []occurrence.Record{
		{LimitKey: "full", Priority: 1},
		{LimitKey: "full", Delay: time.Second},
		{Delay: time.Second},
	} {
		backlog.Trigger = "a"
		w.recordAll(north, like(backlog, numbered(fmt.Sprintf("backlog%d-", n), manyJobs)))
		name := fmt.Sprint("free", n)
		w.recordAll(north, like(occurrence.Record{Trigger: "a", LimitKey: "free", Priority: -1, Delay: 2 * backlog.Delay}, name))
		w.pass(2 * time.Second)
		w.expectOf(w.request(allQueues, 1), name)
		w.complete(w.job(name))
	}
	w.complete(w.job("holder"), w.job("keyless"))
	w.expect("backlog0-1 backlog2-1")
}

func searchManyKeys(t suite.T, h suite.Harness) {
	endpoint := perKey(concurrent("endpoint", 1))
	w := newWorld(t, h, deployment{"a": {endpoint}})
	var records []occurrence.Record
	for n := range manyKeys {
		key := fmt.Sprint("key", n)
		records = append(records, like(occurrence.Record{Trigger: "a", LimitKey: key}, numbered(key+"-", 3))...)
	}
	w.recordAll(north, records)
	running := w.expectCount(manyKeys)
	findLast := func(name, key string) {
		t.Helper()
		w.recordAll(north, like(occurrence.Record{Trigger: "a", LimitKey: key, Priority: -1}, name))
		w.expectOf(w.request(north, 1), name)
	}
	findLast("behind-full-keys", "new")

	// The store chooses the order of the keys, so try several.
	for _, i := range []int{0, manyKeys - 1, manyKeys / 2} {
		w.complete(running[i])
		running[i] = w.expectCount(1)[0]
	}

	for _, j := range running {
		w.release(j, time.Minute, endpoint)
	}
	findLast("behind-paused-keys", "")
	w.pass(time.Minute)
	w.expectCount(manyKeys)
}

// searchManyQueues changes nothing in the queue that must be found, so a store that has noted it as full must look again.
func searchManyQueues(t suite.T, h suite.Harness) {
	endpoint, provider := perKey(concurrent("endpoint", 1)), concurrent("provider", 1)
	w := newWorld(t, h, deployment{"keyed": {endpoint}, "shared": {provider}, "holder": {endpoint, provider}})
	var records []occurrence.Record
	for n := range manyQueues {
		records = append(records, occurrence.Record{Trigger: "keyed", IdempotencyID: fmt.Sprint("holder", n), LimitKey: fmt.Sprint("t", n)})
	}
	w.recordAll(application, records)
	holders := w.expectCount(manyQueues)
	w.record(application, "holder", "", "provider")
	w.expect("provider")
	for n := range manyQueues {
		w.recordAll(tenant(fmt.Sprint("t", n)), []occurrence.Record{
			{Trigger: "keyed", IdempotencyID: fmt.Sprint("keyed", n)},
			{Trigger: "shared", IdempotencyID: fmt.Sprint("shared", n)},
		})
	}
	w.expect("")
	for _, i := range []int{0, manyQueues - 1} {
		w.complete(holders[i])
		w.expectCount(1)
	}
	w.complete(w.job("provider"))
	w.complete(w.expectCount(1)...)
	w.expectCount(1)
}

func rotateKinds(t suite.T, h suite.Harness) {
	provider := concurrent("provider", 100)
	customer := perKey(concurrent("customer", 100))
	w := newWorld(t, h, deployment{"digest": {provider}, "reset": {provider}, "receipt": {provider, customer}})
	w.record(north, "digest", "", numbered("d", manyJobs))
	w.record(north, "reset", "", numbered("r", 4))
	w.pass(time.Second)
	w.expectInOrder(1, "d1 r1 d2 r2")
	w.expectInOrder(4, "d3 r3 d4 r4")

	// One limit in common is enough.
	w.pass(time.Second)
	w.record(north, "receipt", "k", numbered("c", 2))
	w.pass(time.Second)
	w.expectInOrder(1, "d5 c1 d6 c2")

	if w.hasPartitions() {
		return
	}

	// A queue gets no more for having more kinds.
	w.pass(time.Second)
	w.record(north, "reset", "", "r5 r6")
	w.pass(time.Second)
	w.record(south, "digest", "", numbered("s", 3))
	w.pass(time.Second)
	w.expectInOrder(1, "d7 s1 r5 s2 d8 s3")
}

func requeueThrottled(t suite.T, h suite.Harness) {
	provider := perKey(concurrent("provider", 100))
	w := newWorld(t, h, deployment{"mail": {provider}})
	for _, key := range []string{"", "k"} {
		names := func(list string) string { return strings.ReplaceAll(list, "-", key+"-") }
		w.record(north, "mail", key, names("-throttled -failed -returned -waiting"))
		started := w.claim(w.request(allQueues, 3))
		w.release(started[0], time.Second, provider)
		w.fail(started[1], 2*time.Second)
		w.release(started[2], 0, noLimit)
		w.pass(2 * time.Second)
		w.record(north, "mail", key, names("-later"))
		w.expectInOrder(1, names("-failed -returned -waiting -throttled -later"))
	}

	// A compensation goes first only until it has had its chance.
	w.record(south, "mail", "", "bounced next")
	w.quarantine(w.claim(w.request(allQueues, 1))[0])
	w.expectInOrder(1, "undo-bounced")
	w.release(w.job("undo-bounced"), time.Second, provider)
	w.pass(time.Second)
	w.expectInOrder(1, "next undo-bounced")
}

func requeueMany(t suite.T, h suite.Harness) {
	const jobs = 120 // more than a claim of package engine reads of the delayed ones
	w := newWorld(t, h, deployment{"poll": nil})
	for _, key := range []string{"", "k"} {
		if key != "" && !w.CanTest(suite.NeedNamedLimits) {
			return
		}
		w.record(north, "poll", key, numbered(key+"p", jobs))
		started := w.drain(w.request(allQueues, plenty))
		slices.Reverse(started)
		for i, j := range started {
			w.release(j, time.Duration(i+1)*time.Millisecond, noLimit)
		}
		w.pass(jobs / 2 * time.Millisecond)
		w.record(north, "poll", key, key+"new")
		w.pass(time.Second)
		w.expectInOrder(11, namesOf(slices.Insert(started, jobs/2-1, w.job(key+"new"))))
	}
}

// expectInOrder wants these jobs from the next claims, each of which asks for so many.
func (w *world) expectInOrder(most int, names string) {
	w.Helper()
	for want := range slices.Chunk(strings.Fields(names), most) {
		if got := namesOf(w.claim(w.request(allQueues, most))); got != strings.Join(want, " ") {
			w.failf("the jobs %s have started, want %v", got, want)
		}
	}
}
