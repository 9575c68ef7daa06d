package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

const (
	heartbeat = time.Second
	// grace is how long a worker's leases outlast its stream. Clients rely on it, so it can never get shorter.
	grace = 5 * time.Second

	expiryPatience = time.Minute     // how long an expiry is tried; by then a lease of the default length has ended anyway
	expiryPause    = time.Second     // between two tries
	leaveTimeout   = 2 * time.Second // how long the database can hold up a server that stops
)

// attend serves the stream that tells the store that a worker is alive. The jobs of a killed worker are then taken over within
// seconds, however long their leases are, and two handlers of one job still don't overlap.
//
// # Steps
//
//  1. Make a random id for the stream, and add it to the worker's row. It replaces the earlier streams of the same process.
//  2. Send the first message, and then a heartbeat each second, with the cancellations. A heartbeat costs the database nothing.
//  3. When the stream has ended, for whatever reason, wait five seconds.
//  4. In one transaction, take the id out of the row. If it was the last one there, end the worker's leases and delete the row.
//
// # Invariants
//
//   - No message is sent before the id is stored. So a worker that has heard one knows that no earlier stream can end its leases.
//   - The five seconds begin after the last message was sent. A worker trusts a message for four seconds, which it counts from its own
//     request and the message's age. So it has stopped its handlers before step 4, even if a proxy has delayed the message, or has
//     hidden the break from it.
//   - The row alone decides. The worker's other calls go to any server, and this one remembers nothing about them.
//   - Leaving out step 4 is always safe, because then each lease lasts as long as it was granted. A server that stops does so: its
//     workers are alive, and may need longer than five seconds to find another one. It only marks its streams in their rows, so
//     that they don't count as open once their workers have attended again.
//
// # Reasons
//
// Step 3 also follows an unknown outcome of step 1. The id may have replaced an earlier one, and then no other stream would expire the
// worker. The id is random because a counter would begin again after the row was deleted, and an old expiry could match it.
func (c *call) attend(ctx context.Context, m *pb.AttendRequest, send func(*pb.AttendResponse) error) error {
	sentAt, err := wire.DecodeTime("sent at", m.GetSentAt())
	if err != nil {
		return err
	}
	a := registry.Attendance{Scope: wire.DecodeScope(m.GetScope()), Worker: m.GetWorker(), ID: rand.Text(), SentAt: sentAt, Process: m.GetProcess()}
	a.Origin = wire.DecodeOrigin(c.request.Header)
	if err := c.caller().permit(a.Scope, c.rights...); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("worker", a.Worker); err != nil {
		return err
	}
	ctx, end, err := c.holdStream(ctx, a.Scope, c.streams.limit)
	if err != nil {
		return err
	}
	defer end()

	err = catch(func() error { return c.db.workers.Attend(ctx, a) })
	if mayHaveWritten(err) {
		ended := make(chan struct{})
		defer close(ended)
		c.spawn(func() { c.depart(c.host, a, ended) }) // now, so that Close waits for it
	}
	if err != nil {
		return err
	}
	defer c.keepConfirming(a)()
	defer c.keepTicking(a.Scope)()
	return c.sendHeartbeats(ctx, a, send)
}

// mayHaveWritten is false only for the errors that promise that nothing was written.
func mayHaveWritten(err error) bool {
	return countersign.KindOf(err) == nil || errors.Is(err, countersign.ErrUnknownOutcome)
}

// sendHeartbeats is step 2. It returns why the stream has ended.
func (c *call) sendHeartbeats(ctx context.Context, a registry.Attendance, send func(*pb.AttendResponse) error) error {
	news, leave := c.watchCancellations(a)
	defer leave()
	beat := timer.AfterFunc(heartbeat, news.wake)
	defer beat.Stop()
	for {
		m := &pb.AttendResponse{Cancelled: news.take(), Age: wire.EncodeDuration(time.Since(c.receivedAt))}
		if err := send(m); err != nil {
			return err
		}
		beat.Reset(heartbeat)
		select {
		case <-news.woken:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return whyEnded(ctx)
		}
	}
}

// depart takes a stream out of its worker's row, when it has ended or its server stops.
func (s *Server) depart(h *host, a registry.Attendance, ended <-chan struct{}) {
	select {
	case <-ended:
		s.expire(h, a)
	case <-h.ctx.Done():
	}
	if !h.hasStopped() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.ctx), leaveTimeout)
	defer cancel()
	_ = catch(func() error { return s.db.workers.Leave(ctx, a) }) // after an error it is as if the server had died
}

// expire is steps 3 and 4. It can repeat the transaction after any error, because of its condition.
func (s *Server) expire(h *host, a registry.Attendance) {
	_, leavePoll := s.polls.join(s, h, func() *host { return h }) // so that this ends with a server that calls no hook
	defer leavePoll()
	if !sleep(h.ctx, grace) {
		return
	}
	ctx, cancel := context.WithTimeout(h.ctx, expiryPatience)
	defer cancel()
	for !h.hasStopped() {
		var leases int
		err := catch(func() (err error) {
			leases, err = s.db.workers.ExpireAbsent(ctx, a)
			return err
		})
		if err == nil {
			if leases > 0 {
				s.log.WarnContext(ctx, "remote: a worker has disconnected, so other workers get its jobs", "worker", a.Worker, "leases", leases)
			}
			return
		}
		if errors.Is(err, countersign.ErrClosed) {
			return
		}
		if !sleep(ctx, expiryPause) {
			if !h.hasStopped() {
				s.log.WarnContext(ctx, "remote: a worker has disconnected, and keeps its jobs until their leases end", "worker", a.Worker, "error", err.Error())
			}
			return
		}
	}
}

// claimGathering is how long new claims are gathered, so that workers that start together share a transaction.
const claimGathering = 250 * time.Millisecond

// A roster has the open Attend streams of a server. It keeps the store from deleting their rows as abandoned, and tells it what their
// workers claim.
type roster struct {
	workers registry.Workers
	log     *slog.Logger
	claimed chan struct{} // has a value if unstored has grown

	mu       sync.Mutex
	open     map[workerName]map[string]registry.Attendance // by id
	unstored map[workerName]bool                           // the workers whose duties have changed
}

func newRoster(workers registry.Workers, log *slog.Logger) *roster {
	return &roster{
		workers: workers, log: log, claimed: make(chan struct{}, 1),
		open: map[workerName]map[string]registry.Attendance{}, unstored: map[workerName]bool{},
	}
}

// rosterName returns the same name for both ways to write the default scope.
func rosterName(scope countersign.Scope, worker string) workerName {
	return workerName{scope: cmp.Or(scope, countersign.DefaultScope()), worker: worker}
}

// keepConfirming puts a stream on the roster. Call leave when it has ended.
func (s *Server) keepConfirming(a registry.Attendance) (leave func()) {
	r, leaveRoster := s.rosters.join(s, struct{}{}, func() *roster { return newRoster(s.db.workers, s.log) })
	name := rosterName(a.Scope, a.Worker)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open[name] == nil {
		r.open[name] = map[string]registry.Attendance{}
	}
	r.open[name][a.ID] = a
	return func() {
		r.mu.Lock()
		delete(r.open[name], a.ID)
		if len(r.open[name]) == 0 {
			delete(r.open, name)
		}
		r.mu.Unlock()
		leaveRoster()
	}
}

// noteClaim adds the triggers of a claim to the streams that its worker has at this server. It does not wait for the store.
func (s *Server) noteClaim(req occurrence.ClaimOccurrences) {
	r, isRunning := s.rosters.find(struct{}{})
	if !isRunning {
		return
	}
	name := rosterName(req.Scope, req.Worker)
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, a := range r.open[name] {
		duty, isNew := registry.AddClaim(a.Duty, req.Scope, req.Triggers)
		if !isNew {
			continue
		}
		a.Duty = duty
		r.open[name][id] = a
		r.unstored[name] = true
		select {
		case r.claimed <- struct{}{}:
		default:
		}
	}
}

// run does not retry. A row outlasts many intervals, and each confirmation has the duties again.
func (r *roster) run(ctx context.Context) {
	for r.storeClaimsFor(ctx, registry.ConfirmInterval) {
		r.confirm(ctx, r.take(true))
	}
}

// storeClaimsFor stores the duties that change during a time. It returns false if ctx has ended.
func (r *roster) storeClaimsFor(ctx context.Context, d time.Duration) bool {
	over, stopTimer := timer.Start(d)
	defer stopTimer()
	for {
		select {
		case <-r.claimed:
			if sleep(ctx, claimGathering) {
				r.confirm(ctx, r.take(false))
			}
		case <-over:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// take returns the streams whose duties are not stored yet, or all of them.
func (r *roster) take(all bool) (streams []registry.Attendance) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, open := range r.open {
		if all || r.unstored[name] {
			streams = slices.AppendSeq(streams, maps.Values(open))
		}
	}
	clear(r.unstored)
	return streams
}

func (r *roster) confirm(ctx context.Context, streams []registry.Attendance) {
	if err := r.workers.Confirm(ctx, streams); err != nil && ctx.Err() == nil {
		r.log.WarnContext(ctx, "remote: the attending workers could not be confirmed", "error", err.Error())
	}
}
