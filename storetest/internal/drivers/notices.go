package drivers

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/model"
)

// notifyWithoutCommit checks that nobody hears of a transaction that is rolled back. A notice can get lost, so it does not demand any.
func (s *driverSession) notifyWithoutCommit() {
	s.suspect("Watch must return how long to wait until looking again, also if the driver sends no notices")
	const uncommitted = "uncommitted"
	var isHeard atomic.Bool
	for _, db := range []driver.Driver{s.db, s.otherHandle()} {
		wait, err := db.Watch(s.Context(), func(text string) {
			if text == uncommitted {
				isHeard.Store(true)
			}
		})
		s.must(err, "Watch")
		if wait <= 0 {
			s.Fatalf("Watch has returned %v, so a reader that waits would never pause", wait)
		}
	}

	s.suspect("Notify sends its text at once, and must keep it until the commit and drop it with a rollback; a text can have driver.MaxNameBytes")
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		tx.Notify(uncommitted)
		return errors.Join(writeNow(ctx, tx, counterWrite(driver.Put, 1, "a")), model.ErrBody)
	})
	if !errors.Is(err, model.ErrBody) {
		s.Fatalf("want the body's error, got %v", err)
	}
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		tx.Notify(strings.Repeat("n", driver.MaxNameBytes))
		return tx.Write(ctx, counterWrite(driver.Put, 1, "a"))
	})
	time.Sleep(s.moment)
	if isHeard.Load() {
		s.Fatalf("a watcher has heard the notice of a transaction that was rolled back")
	}
}
