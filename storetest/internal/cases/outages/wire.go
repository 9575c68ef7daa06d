package storetest

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/countersign/countersign/trigger"
)

// The wire cases send requests through a proxy that loses messages, and then find out with
// session.settle what became of each request.
var wireCases = []Case{
	wireCase("each_message_of_a_request_lost", loseEachMessage, needWrites),
	wireCase("each_message_of_a_transaction_lost", loseEachMessageOfTransactions, NeedOwners, NeedTransactions),
	wireCase("each_message_of_a_handled_message_lost", loseEachMessageOfHandlers, NeedOwners, NeedAnswers),
	wireCase("network_that_goes_down", loseNetwork, needWrites),
	wireCase("silent_network_ends_with_the_context", silenceNetwork, needWrites),
	wireCase("faults_at_random", faultsAtRandom, needWrites),
}

func wireCase(name string, run func(w *wireSession), needs ...Need) Case {
	return Case{Group: "wire", Name: name, Needs: append([]Need{NeedWire}, needs...), Run: func(t T, h Harness) {
		t.Helper()
		run(newWireSession(t, h))
	}}
}

// wireSession is a session with a second handle, which connects through a proxy. The session's own
// handle connects directly.
type wireSession struct {
	*session
	proxy   *netfault.Proxy
	proxied *handle
	dialled atomic.Bool // whether proxied has called OpenOptions.Dial
}

func newWireSession(t T, h Harness) *wireSession {
	t.Helper()
	proxy, err := netfault.Listen("")
	if err != nil {
		t.Fatalf("start the proxy: %v", err)
	}
	t.Cleanup(func() { _ = proxy.Close() })
	w := &wireSession{session: newSession(t, h), proxy: proxy} // its cleanup closes proxied, and runs before the proxy's
	w.proxied, err = w.db.openHandle(t.Context(), OpenOptions{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		w.dialled.Store(true)
		return proxy.DialContext(ctx, network, address)
	}})
	if err != nil {
		t.Fatalf("open through the proxy: %v", err)
	}
	return w
}

// wireRequest prepares something with a session and returns a request that contains the name. No
// other message contains that name, so the proxy can find the request.
type wireRequest func(s *session, name string) any

// wireRequests returns a request of each kind that loses messages in its own way.
func (w *wireSession) wireRequests() []wireRequest {
	var all []wireRequest
	if w.has.Owners {
		all = append(all, func(_ *session, name string) any {
			return durable.CreateOwner{Owner: name, Mode: durable.EventHistory, Fence: firstFence}
		}, func(s *session, name string) any {
			s.create(name, durable.EventHistory)
			s.send(accepted, s.commit(name, "m1"))
			return s.commit(name, "m2")
		}, func(s *session, name string) any {
			s.create(name, durable.Snapshot)
			s.send(accepted, s.commit(name, "m1"))
			return durable.RecordReceipt{Owner: name, Fence: firstFence, Receipt: applied("r", "pending of m1")}
		})
	}
	if w.has.Events {
		all = append(all, func(s *session, name string) any {
			return appendNamed(s, name)
		})
	}
	if w.has.Receipts {
		all = append(all, func(s *session, name string) any {
			return receipt.AppendWithReceipt{AppendEvents: appendNamed(s, name), Occurrence: name, Effect: "e", Response: []byte(`1`)}
		})
	}
	if w.met.meets(NeedJobs) {
		all = append(all, func(s *session, name string) any {
			return workOf(queueNamed(s, name), "a", "2")
		}, func(s *session, name string) any {
			return occurrence.ClaimOccurrences{Scope: queueNamed(s, name), Worker: "w"}
		}, func(s *session, name string) any {
			job := s.send(accepted, occurrence.ClaimOccurrences{Scope: queueNamed(s, name), Worker: "w"}).value.([]occurrence.Claimed)[0]
			return occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease}
		})
	}
	return all
}

// queueNamed returns a queue with one job, in an event store of its own.
func queueNamed(s *session, name string) countersign.Scope {
	s.send(accepted, trigger.RegisterTriggers{EventStore: name, Triggers: []trigger.Trigger{anyPayload("a")}})
	s.send(accepted, workOf(countersign.Application(name), "a", "1"))
	return countersign.Application(name)
}

// appendNamed returns an append in an event store of its own. It has events if the backend can register their types.
func appendNamed(s *session, name string) eventlog.AppendEvents {
	ns := countersign.Namespace{EventStore: strings.ToUpper(name), Name: "eu"}
	req := eventlog.AppendEvents{Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"}}
	if s.has.Events {
		s.send(accepted, eventlog.RegisterEventTypes{EventStore: ns.EventStore, Types: standardTypes})
		req.Events = []eventlog.Event{event(noted, name, `1`), event(noted, name, `2`)}
	}
	return req
}

// A lost request is one that was sent while the network failed.
type lost struct {
	*session
	req any
	got answer
}

// loseEach sends requests of one kind again and again and loses another message each time: first the
// one that contains the name, then each that follows; first before it reaches the server, then its
// reply. send sends a request that contains the name.
func (w *wireSession) loseEach(kind string, send func(name string, fault *netfault.Fault) error) {
	w.Helper()
	for side, lose := range []func([]byte, int) *netfault.Fault{w.proxy.LoseMessageAfter, w.proxy.LoseReplyAfter} {
		const tooMany = 100
		for n := 0; ; n++ {
			name := fmt.Sprintf("%s-%d-%d-wire", kind, side, n)
			fault := lose([]byte(name), n)
			err := send(name, fault)
			if struck := !fault.Disarm(); struck && n < tooMany {
				continue
			}
			switch {
			case n == tooMany:
				w.Fatalf("%s: one request must not take more than %d messages", name, tooMany)
			case err != nil:
				w.Fatalf("%s: no message was lost, but the call failed: %v; after a lost connection, a handle must reconnect by itself", name, err)
			case n == 0 && !w.dialled.Load():
				w.Fatalf("%s: the handle did not connect with OpenOptions.Dial", name)
			case n == 0:
				w.Fatalf("no message to the server contains the name %q: the connection must not encrypt, compress or encode it (see Harness.Wire)", name)
			}
			break
		}
	}
}

// loseEachMessage settles each request at once, because only its connection was lost.
func loseEachMessage(w *wireSession) {
	for i, prepare := range w.wireRequests() {
		w.loseEach(fmt.Sprint("request-", i), func(name string, _ *netfault.Fault) error { return w.sendAndSettle(prepare, name) })
	}
}

func (w *wireSession) sendAndSettle(prepare wireRequest, name string) error {
	w.Helper()
	one := w.apart(w.store)
	req := prepare(one, name)
	got := ask(w.Context(), w.proxied, clone(req))
	one.settle(req, got)
	one.compareAll()
	return got.err
}

// loseEachMessageOfTransactions also has a body that ignores all errors and returns nil. Its
// transaction must not be reported as a success.
func loseEachMessageOfTransactions(w *wireSession) {
	for _, careless := range []bool{false, true} {
		w.loseEach(fmt.Sprint("careless-", careless), func(name string, _ *netfault.Fault) error {
			return w.sendAndSettle(func(s *session, name string) any {
				s.create(name, durable.EventHistory)
				s.create(name+"-too", durable.Snapshot)
				return transaction{Requests: []any{s.commit(name, "m"), s.commit(name+"-too", "m")}, Careless: careless}
			}, name)
		})
	}
}

// loseEachMessageOfHandlers handles messages with once.Do. What the handler wrote and its answer must
// be stored together or not at all.
func loseEachMessageOfHandlers(w *wireSession) {
	w.loseEach("handled", func(name string, _ *netfault.Fault) error {
		w.create(name, durable.EventHistory)
		m := once.Message{Handler: "sell", ID: name}
		first, err := deliver(w.Context(), w.proxied, name, m, "first", nil)
		second, repeated := retryUntilDone(w.Context(), func() (string, error) { return deliver(w.Context(), w.store, name, m, "second", nil) })
		switch n := sales(w, w.store, name); {
		case repeated != nil:
			w.Fatalf("repeating the message on a working network failed: %v", repeated)
		case n != 1:
			w.Fatalf("the message must be handled once, it was handled %d times", n)
		case err == nil && (first != "first" || second != "first"), errors.Is(err, countersign.ErrRetryable) && second != "second":
			w.Fatalf("the first delivery returned %q, %v; the second one returned %q", first, err, second)
		case err != nil && !errors.Is(err, countersign.ErrRetryable) && !errors.Is(err, countersign.ErrUnknownOutcome):
			w.Fatalf("a network failure must give ErrRetryable or ErrUnknownOutcome, got: %v", err)
		}
		return err
	})
}

// settleAll settles requests at the same time, because a server may hold the locks of a lost client
// for a minute.
func settleAll(t T, all []lost) {
	t.Helper()
	var wg sync.WaitGroup
	failures := make([]Verdict, len(all))
	for i, one := range all {
		wg.Go(func() {
			defer failOnPanic(t)
			failures[i] = Case{Run: func(t T, _ Harness) {
				one.T = t
				one.settle(one.req, one.got)
				one.compareAll()
			}}.Try(t.Context(), Harness{})
		})
	}
	wg.Wait()
	for _, v := range failures {
		for _, failure := range v.Failures {
			t.Errorf("%s", failure)
		}
	}
}

// loseNetwork loses the whole network with the message. It does not come back until the caller's
// context has ended.
func loseNetwork(w *wireSession) {
	var all []lost
	requests := w.wireRequests()
	prepare := requests[min(1, len(requests)-1)] // a commit, if the backend has owners
	w.loseEach("down", func(name string, fault *netfault.Fault) error {
		one := w.apart(w.store)
		req := prepare(one, name)
		ctx, cancel := context.WithCancel(w.Context())
		answered := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			defer failOnPanic(w)
			select {
			case <-fault.Struck():
				w.proxy.Refuse(true)
				cancel()
			case <-answered:
			}
		})
		got := ask(ctx, w.proxied, clone(req))
		close(answered)
		wg.Wait()
		cancel()
		w.proxy.Cut()
		w.proxy.Refuse(false)
		all = append(all, lost{one, req, got})
		return got.err
	})
	settleAll(w, all)
}

// silenceNetwork tests half-open and slow connections. A call must return when its context ends, and
// the handle must work again when the network is back.
func silenceNetwork(w *wireSession) {
	var all []lost
	for i, prepare := range w.wireRequests() {
		for _, silent := range []bool{true, false} {
			one := w.apart(w.store)
			req := prepare(one, fmt.Sprintf("silence-%d-%t-wire", i, silent))
			w.proxy.Silence(silent)
			w.proxy.Delay(2 * time.Millisecond)
			ctx, cancel := context.WithTimeout(w.Context(), time.Duration(10+i)*time.Millisecond)
			got := requireReturn(w, "a call on a silent network, whose context had ended,", func() answer { return ask(ctx, w.proxied, clone(req)) })
			cancel()
			if silent && got.err == nil {
				one.failf(req, "the call returned success although no message could pass")
			}
			w.proxy.Silence(false)
			w.proxy.Delay(0)
			if silent {
				w.proxy.Cut() // the store may have abandoned these connections
			}
			all = append(all, lost{one, req, got})
		}
	}
	direct := w.store
	w.store = w.proxied
	w.send(accepted, w.newWriter("after-the-silence")("first"))
	w.store = direct
	// A request of unknown outcome may still be running, and must not overtake its repetition.
	if err := w.proxied.backend.Close(); err != nil {
		w.Errorf("close: %v", err)
	}
	settleAll(w, all)
	w.compareAll()
}

// faultsAtRandom lets several callers write over a network that fails again and again.
func faultsAtRandom(w *wireSession) {
	each := w.db.h.rounds(40)
	seed := newSeed(w)
	var streams sync.Map // by request, so that its faults don't depend on the order of the callers
	w.underLoad(func(n int) bool { return n < each }, func() *handle { return w.proxied }, func(name string) (disarm func()) {
		stream, _ := streams.LoadOrStore(name, newRand(seed, int(crc32.ChecksumIEEE([]byte(name)))))
		r := stream.(*rand.Rand)
		fault := w.proxy.LoseMessageAfter([]byte("nothing"), 0)
		switch n := r.IntN(3); r.IntN(16) {
		case 0, 1:
			fault = w.proxy.LoseReplyAfter([]byte(name), n)
		case 2, 3:
			fault = w.proxy.LoseMessageAfter([]byte(name), n)
		case 4:
			fault = w.proxy.CutAfter(netfault.ToServer, r.Int64N(2048))
		case 5:
			w.proxy.Cut()
		}
		return func() { fault.Disarm() }
	})
	w.Logf("%d requests for each caller", each)
}
