package server

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// spiedWorkers counts calls, and lets a test replace some.
type spiedWorkers struct {
	registry.Workers
	afterAttend  func() error
	beforeExpire func() error
	beforeWatch  func()

	expiries, watches, watching, confirmed atomic.Int64
}

func (w *spiedWorkers) install(s *site) {
	w.Workers = s.db.workers
	s.db.workers = w
}

func (w *spiedWorkers) Attend(ctx context.Context, a registry.Attendance) error {
	if err := w.Workers.Attend(ctx, a); err != nil || w.afterAttend == nil {
		return err
	}
	return w.afterAttend()
}

func (w *spiedWorkers) ExpireAbsent(ctx context.Context, a registry.Attendance) (int, error) {
	w.expiries.Add(1)
	if w.beforeExpire != nil {
		if err := w.beforeExpire(); err != nil {
			return 0, err
		}
	}
	return w.Workers.ExpireAbsent(ctx, a)
}

func (w *spiedWorkers) Confirm(ctx context.Context, open []registry.Attendance) error {
	w.confirmed.Add(int64(len(open)))
	return w.Workers.Confirm(ctx, open)
}

func (w *spiedWorkers) WatchCancellations(ctx context.Context, eventStore string, found func([]registry.CancelledJob)) {
	w.watches.Add(1)
	w.watching.Add(1)
	defer w.watching.Add(-1)
	if w.beforeWatch != nil {
		w.beforeWatch()
	}
	w.Workers.WatchCancellations(ctx, eventStore, found)
}

func isLeased(t *testing.T, db occurrence.Queue, scope countersign.Scope, id string) bool {
	job := readJob(t, db, scope, id)
	return job.State == occurrence.InProgress && job.LeaseUntil.After(time.Now())
}

func TestLeasesEndFiveSecondsAfterTheStream(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db := newStore(t)
		s := serve(t, db)
		own, namesake := addJob(t, db, home, "1"), addJob(t, db, neighbour, "1")
		attending := s.tenant(p, home).attend(home, "w")
		s.tenant(p, home).claimOne(home, "w")
		s.tenant(p, neighbour).claimOne(neighbour, "w")

		pass(10 * time.Second)
		require.Len(t, attending.all(), 11)
		for i, m := range attending.all() {
			assert.Equal(t, time.Duration(i)*time.Second, m.GetAge().AsDuration())
		}
		attending.stop()
		pass(5*time.Second - time.Millisecond)
		assert.True(t, isLeased(t, db, home, own))
		pass(time.Millisecond)
		assert.False(t, isLeased(t, db, home, own))
		assert.True(t, isLeased(t, db, neighbour, namesake), "another tenant's worker has the same name")
		assert.Contains(t, s.journal.String(), "worker=w leases=1")
	})
}

func TestWorkerThatAttendsAnotherServerKeepsItsJobs(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db := newStore(t)
		first, second := serve(t, db).admin(p), serve(t, db).admin(p)
		id := addJob(t, db, home, "1")
		attending := first.attend(home, "w")
		first.claimOne(home, "w")
		attending.stop()
		pass(2 * time.Second)
		attending = second.attend(home, "w")
		pass(time.Minute)
		assert.True(t, isLeased(t, db, home, id))

		late := first.attendWith(&pb.AttendRequest{Worker: "v", SentAt: timestamppb.Now()})
		require.NoError(t, late.failure())
		late = second.attendWith(&pb.AttendRequest{Worker: "v", SentAt: timestamppb.New(time.Now().Add(-time.Second))})
		assert.Equal(t, "conflict", detailOf(late.failure()).GetKind())

		attending.stop()
		pass(grace)
		assert.False(t, isLeased(t, db, home, id))
	})
}

func TestFirstMessageFollowsTheStoredAttendance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		workers := &spiedWorkers{afterAttend: func() error {
			time.Sleep(3 * time.Second)
			return nil
		}}
		attending := serve(t, newStore(t), workers.install).admin(overGRPC).attend(home, "w")
		pass(2 * time.Second)
		assert.Empty(t, attending.all())
		pass(time.Second)
		require.Len(t, attending.all(), 1)
		assert.Equal(t, 3*time.Second, attending.all()[0].GetAge().AsDuration())
	})
}

func TestAttendanceWithAnUnknownOutcomeIsExpired(t *testing.T) {
	for name, c := range map[string]struct {
		fail      func() error
		isExpired bool
	}{
		"unknown":   {func() error { return &occurrence.UnknownOutcomeError{Op: "attend", Err: errors.New("lost")} }, true},
		"panic":     {func() error { panic("bug") }, true},
		"retryable": {func() error { return &store.BusyError{} }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, workers := newStore(t), &spiedWorkers{afterAttend: c.fail}
				worker := serve(t, db, workers.install).admin(overJSON)
				id := addJob(t, db, home, "1")
				worker.claimOne(home, "w")
				attending := worker.attend(home, "w")
				require.Error(t, attending.failure())
				assert.Empty(t, attending.all())
				pass(grace)
				assert.Equal(t, c.isExpired, !isLeased(t, db, home, id))
			})
		})
	}
}

func TestFailedExpiryIsRepeatedForAWhile(t *testing.T) {
	for failures, isExpired := range map[int64]bool{3: true, 1000: false} {
		synctest.Test(t, func(t *testing.T) {
			db, workers := newStore(t), &spiedWorkers{}
			workers.beforeExpire = func() error {
				switch n := workers.expiries.Load(); {
				case n == 1:
					panic("bug")
				case n <= failures:
					return &store.BusyError{}
				}
				return nil
			}
			s := serve(t, db, workers.install)
			id := addJob(t, db, home, "1")
			s.admin(overJSON).claimOne(home, "w")
			s.admin(overJSON).attend(home, "w").stop()
			pass(5 * time.Minute)
			assert.Equal(t, isExpired, !isLeased(t, db, home, id))
			assert.InDelta(t, min(failures+1, 60), workers.expiries.Load(), 1)
			assert.Contains(t, s.journal.String(), "has disconnected")
		})
	}
}

func cancelledIn(f *feed[pb.AttendResponse]) (ids []string) {
	for _, m := range f.all() {
		for _, job := range m.GetCancelled() {
			ids = append(ids, job.GetId())
		}
	}
	return ids
}

func TestCancellationReachesOnlyItsOwnWorker(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db, workers := newStore(t), &spiedWorkers{}
		s := serve(t, db, workers.install)
		c := s.admin(p)
		own, foreign := addJob(t, db, home, "1"), addJob(t, db, neighbour, "1")
		c.claimOne(home, "w")
		c.claimOne(neighbour, "w")
		ofHome, ofNeighbour, ofAll, ofOther := c.attend(home, "w"), c.attend(neighbour, "w"), c.attend(whole, "w"), c.attend(home, "v")

		require.NoError(t, c.try("CancelOccurrence", samples(home)["CancelOccurrence"]))
		pass(10 * time.Second)
		require.NoError(t, c.try("CancelOccurrence", samples(neighbour)["CancelOccurrence"]))
		pass(10 * time.Second)
		assert.Equal(t, []string{own}, cancelledIn(ofHome))
		assert.Equal(t, []string{foreign}, cancelledIn(ofNeighbour))
		assert.Equal(t, []string{own, foreign}, cancelledIn(ofAll))
		assert.Empty(t, cancelledIn(ofOther))

		again := c.attend(home, "w")
		assert.Equal(t, []string{own}, cancelledIn(again), "a new stream is told again")
		assert.EqualValues(t, 1, workers.watches.Load())
		for _, stream := range []*feed[pb.AttendResponse]{ofHome, ofNeighbour, ofAll, ofOther, again} {
			stream.stop()
		}
		synctest.Wait()
		assert.Zero(t, workers.watching.Load())
	})
}

func TestWatcherStartsAgainAfterAPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, workers := newStore(t), &spiedWorkers{}
		workers.beforeWatch = func() {
			if workers.watches.Load() == 1 {
				panic("bug")
			}
		}
		s := serve(t, db, workers.install)
		c := s.admin(overJSON)
		id := addJob(t, db, home, "1")
		c.claimOne(home, "w")
		attending := c.attend(home, "w")
		require.NoError(t, c.try("CancelOccurrence", samples(home)["CancelOccurrence"]))
		pass(5 * time.Second)
		assert.Equal(t, []string{id}, cancelledIn(attending))
		assert.Contains(t, s.journal.String(), "panic: bug")
	})
}

func TestOpenStreamsAreConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		workers := &spiedWorkers{}
		c := serve(t, newStore(t), workers.install).admin(overJSON)
		for i := range 3 {
			if attending := c.attend(home, fmt.Sprint("w", i)); i == 2 {
				attending.stop()
			}
		}
		pass(registry.ConfirmInterval)
		assert.EqualValues(t, 2, workers.confirmed.Load())
	})
}
