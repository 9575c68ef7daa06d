package outages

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
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/countersign/countersign/trigger"
)

// WireCases send requests through a proxy that loses messages, and then find out with
// [session.Session.Settle] what became of each request.
var WireCases = []suite.Case{
	wireCase("each_message_of_a_request_lost", loseEachMessage, suite.NeedWrites),
	wireCase("each_message_of_a_transaction_lost", loseEachMessageOfTransactions, suite.NeedOwners, suite.NeedTransactions),
	wireCase("each_message_of_a_handled_message_lost", loseEachMessageOfHandlers, suite.NeedOwners, suite.NeedAnswers),
	wireCase("network_that_goes_down", loseNetwork, suite.NeedWrites),
	wireCase("silent_network_ends_with_the_context", silenceNetwork, suite.NeedWrites),
	wireCase("faults_at_random", faultsAtRandom, suite.NeedWrites),
}

func wireCase(name string, run func(w *WireSession), needs ...suite.Need) suite.Case {
	return suite.Case{Group: "wire", Name: name, Needs: append([]suite.Need{suite.NeedWire}, needs...), Run: func(t suite.T, h suite.Harness) {
		t.Helper()
		run(NewWireSession(t, h))
	}}
}

// WireSession is a session with a second handle, which connects through a proxy. The session's own
// handle connects directly.
type WireSession struct {
	*session.Session
	proxy   *netfault.Proxy
	Proxied *session.Handle
	dialled atomic.Bool // whether proxied has called OpenOptions.Dial
}

// NewWireSession starts a proxy, and opens both handles on a fresh database.
func NewWireSession(t suite.T, h suite.Harness) *WireSession {
	t.Helper()
	proxy, err := netfault.Listen("")
	if err != nil {
		t.Fatalf("start the proxy: %v", err)
	}
	t.Cleanup(func() { _ = proxy.Close() })
	w := &WireSession{Session: session.New(t, h), proxy: proxy} // its cleanup closes proxied, and runs before the proxy's
	w.Proxied, err = w.DB.OpenHandle(t.Context(), suite.OpenOptions{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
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
type wireRequest func(s *session.Session, name string) any

// wireRequests returns a request of each kind that loses messages in its own way.
func (w *WireSession) wireRequests() []wireRequest {
	var all []wireRequest
	if w.Has.Owners {
		all = append(all, func(_ *session.Session, name string) any {
			return durable.CreateOwner{Owner: name, Mode: durable.EventHistory, Fence: sample.FirstFence}
		}, func(s *session.Session, name string) any {
			s.Create(name, durable.EventHistory)
			s.Send(model.Accepted, s.Commit(name, "m1"))
			return s.Commit(name, "m2")
		}, func(s *session.Session, name string) any {
			s.Create(name, durable.Snapshot)
			s.Send(model.Accepted, s.Commit(name, "m1"))
			return durable.RecordReceipt{Owner: name, Fence: sample.FirstFence, Receipt: sample.Applied("r", "pending of m1")}
		})
	}
	if w.Has.Events {
		all = append(all, func(s *session.Session, name string) any {
			return appendNamed(s, name)
		})
	}
	if w.Has.Receipts {
		all = append(all, func(s *session.Session, name string) any {
			return receipt.AppendWithReceipt{AppendEvents: appendNamed(s, name), Occurrence: name, Effect: "e", Response: []byte(`1`)}
		})
	}
	if w.Met.Meets(suite.NeedJobs) {
		all = append(all, func(s *session.Session, name string) any {
			return sample.WorkOf(queueNamed(s, name), "a", "2")
		}, func(s *session.Session, name string) any {
			return occurrence.ClaimOccurrences{Scope: queueNamed(s, name), Worker: "w"}
		}, func(s *session.Session, name string) any {
			job := s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: queueNamed(s, name), Worker: "w"}).Value.([]occurrence.Claimed)[0]
			return occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease}
		})
	}
	return all
}

// queueNamed returns a queue with one job, in an event store of its own.
func queueNamed(s *session.Session, name string) countersign.Scope {
	s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: name, Triggers: []trigger.Trigger{sample.AnyPayload("a")}})
	s.Send(model.Accepted, sample.WorkOf(countersign.Application(name), "a", "1"))
	return countersign.Application(name)
}

// appendNamed returns an append in an event store of its own. It has events if the backend can register their types.
func appendNamed(s *session.Session, name string) eventlog.AppendEvents {
	ns := countersign.Namespace{EventStore: strings.ToUpper(name), Name: "eu"}
	req := eventlog.AppendEvents{Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"}}
	if s.Has.Events {
		s.Send(model.Accepted, eventlog.RegisterEventTypes{EventStore: ns.EventStore, Types: sample.StandardTypes})
		req.Events = []eventlog.Event{sample.Event(sample.Noted, name, `1`), sample.Event(sample.Noted, name, `2`)}
	}
	return req
}

// A lost request is one that was sent while the network failed.
type lost struct {
	*session.Session
	req any
	got model.Answer
}

// LoseEach sends requests of one kind again and again and loses another message each time: first the
// one that contains the name, then each that follows; first before it reaches the server, then its
// reply. send sends a request that contains the name.
func (w *WireSession) LoseEach(kind string, send func(name string, fault *netfault.Fault) error) {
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
func loseEachMessage(w *WireSession) {
	for i, prepare := range w.wireRequests() {
		w.LoseEach(fmt.Sprint("request-", i), func(name string, _ *netfault.Fault) error { return w.sendAndSettle(prepare, name) })
	}
}

func (w *WireSession) sendAndSettle(prepare wireRequest, name string) error {
	w.Helper()
	one := w.Apart(w.Store)
	req := prepare(one, name)
	got := session.Ask(w.Context(), w.Proxied, deep.Clone(req))
	one.Settle(req, got)
	one.CompareAll()
	return got.Err
}

// loseEachMessageOfTransactions also has a body that ignores all errors and returns nil. Its
// transaction must not be reported as a success.
func loseEachMessageOfTransactions(w *WireSession) {
	for _, careless := range []bool{false, true} {
		w.LoseEach(fmt.Sprint("careless-", careless), func(name string, _ *netfault.Fault) error {
			return w.sendAndSettle(func(s *session.Session, name string) any {
				s.Create(name, durable.EventHistory)
				s.Create(name+"-too", durable.Snapshot)
				return model.Transaction{Requests: []any{s.Commit(name, "m"), s.Commit(name+"-too", "m")}, Careless: careless}
			}, name)
		})
	}
}

// loseEachMessageOfHandlers handles messages with once.Do. What the handler wrote and its answer must
// be stored together or not at all.
func loseEachMessageOfHandlers(w *WireSession) {
	w.LoseEach("handled", func(name string, _ *netfault.Fault) error {
		w.Create(name, durable.EventHistory)
		m := once.Message{Handler: "sell", ID: name}
		first, err := session.Deliver(w.Context(), w.Proxied, name, m, "first", nil)
		second, repeated := session.RetryUntilDone(w.Context(), func() (string, error) { return session.Deliver(w.Context(), w.Store, name, m, "second", nil) })
		switch n := session.Sales(w, w.Store, name); {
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
func settleAll(t suite.T, all []lost) {
	t.Helper()
	var wg sync.WaitGroup
	failures := make([]suite.Verdict, len(all))
	for i, one := range all {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			failures[i] = suite.Case{Run: func(t suite.T, _ suite.Harness) {
				one.T = t
				one.Settle(one.req, one.got)
				one.CompareAll()
			}}.Try(t.Context(), suite.Harness{})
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
func loseNetwork(w *WireSession) {
	var all []lost
	requests := w.wireRequests()
	prepare := requests[min(1, len(requests)-1)] // a commit, if the backend has owners
	w.LoseEach("down", func(name string, fault *netfault.Fault) error {
		one := w.Apart(w.Store)
		req := prepare(one, name)
		ctx, cancel := context.WithCancel(w.Context())
		answered := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			defer suite.FailOnPanic(w)
			select {
			case <-fault.Struck():
				w.proxy.Refuse(true)
				cancel()
			case <-answered:
			}
		})
		got := session.Ask(ctx, w.Proxied, deep.Clone(req))
		close(answered)
		wg.Wait()
		cancel()
		w.proxy.Cut()
		w.proxy.Refuse(false)
		all = append(all, lost{one, req, got})
		return got.Err
	})
	settleAll(w, all)
}

// silenceNetwork tests half-open and slow connections. A call must return when its context ends, and
// the handle must work again when the network is back.
func silenceNetwork(w *WireSession) {
	var all []lost
	for i, prepare := range w.wireRequests() {
		for _, silent := range []bool{true, false} {
			one := w.Apart(w.Store)
			req := prepare(one, fmt.Sprintf("silence-%d-%t-wire", i, silent))
			w.proxy.Silence(silent)
			w.proxy.Delay(2 * time.Millisecond)
			ctx, cancel := context.WithTimeout(w.Context(), time.Duration(10+i)*time.Millisecond)
			got := session.RequireReturn(w, "a call on a silent network, whose context had ended,", func() model.Answer { return session.Ask(ctx, w.Proxied, deep.Clone(req)) })
			cancel()
			if silent && got.Err == nil {
				one.Failf(req, "the call returned success although no message could pass")
			}
			w.proxy.Silence(false)
			w.proxy.Delay(0)
			if silent {
				w.proxy.Cut() // the store may have abandoned these connections
			}
			all = append(all, lost{one, req, got})
		}
	}
	direct := w.Store
	w.Store = w.Proxied
	w.Send(model.Accepted, newWriter(w.Session, "after-the-silence")("first"))
	w.Store = direct
	// A request of unknown outcome may still be running, and must not overtake its repetition.
	if err := w.Proxied.Backend.Close(); err != nil {
		w.Errorf("close: %v", err)
	}
	settleAll(w, all)
	w.CompareAll()
}

// faultsAtRandom lets several callers write over a network that fails again and again.
func faultsAtRandom(w *WireSession) {
	each := w.DB.Harness.LimitRounds(40)
	seed := suite.NewSeed(w)
	var streams sync.Map // by request, so that its faults don't depend on the order of the callers
	underLoad(w.Session, func(n int) bool { return n < each }, func() *session.Handle { return w.Proxied }, func(name string) (disarm func()) {
		stream, _ := streams.LoadOrStore(name, suite.NewRand(seed, int(crc32.ChecksumIEEE([]byte(name)))))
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
