package limits

import (
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/storetest/internal/suite"
)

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
