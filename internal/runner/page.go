package runner

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/port"
)

// Limits of a page, which is the events or the owners that a read model handles in one transaction.
const (
	MaxPageItems = 1_000
	MaxPageBytes = 1 << 20 // a larger item is a page by itself
)

// SmallPageItems bounds the first page and the page after a failure, when it is unknown what the function can take.
const SmallPageItems = 32

const (
	maxPageGrowth = 8  // the factor between the sizes of two consecutive pages
	itemsPerRaise = 32 // so many successful items raise the ceiling by one

	// For contentionTime after a page has made another write wait, pages are a fraction of their usual size.
	contentionTime    = time.Second
	contentionDivisor = 16
	minContendedItems = 16 // with fewer, nearly all of a page's time would be its commit
)

// A PageSizer bounds the pages of one read model by count, bytes and time. It is safe for concurrent use.
//
// A user's function can't be stopped halfway through a page without losing its work. So the sizer predicts from each
// page how many items fit into a target time, and [PageSizer.Timeout] ends a page whose prediction was far off.
//
// A function can also have a fixed cost above the target, such as one slow statement for each call. Smaller pages would
// only multiply that cost. So the time of the fastest page of one item counts as the fixed cost, and only the time
// beyond it is limited: see [PageSizer.allowance]. That cost is measured anew when pages have shrunk to one item,
// because it can grow with the user's table, and the fastest page may have had an event that the function ignores.
//
// A page of one item can't tell a fixed cost from a cost for each item. So a page of two follows it, unless even one
// item uses up the time limit. If that page takes too long, it fails like any other.
//
// A failed page costs a commit for each of its items, and the cause often recurs: a limit on a statement's parameters,
// or a rare bad event. So a failure sets a ceiling of half the page's size, which rises only slowly.
type PageSizer struct {
	target  time.Duration
	timeout time.Duration
	logger  *slog.Logger

	mu             sync.Mutex
	limit          int
	ceiling        float64       // of limit
	fastestSingle  time.Duration // 0 until a page of one item was recorded
	contendedUntil time.Time
	hasWarned      bool // of pages of one item, since the last successful page of several
}

// NewPageSizer returns the sizer for a store, or for a user's wrapper of one. deliveryTimeout is the time limit of a
// whole transaction, which pages stay well below.
func NewPageSizer(db any, deliveryTimeout time.Duration, logger *slog.Logger) *PageSizer {
	s := &PageSizer{limit: SmallPageItems, ceiling: MaxPageItems, timeout: time.Second, logger: logger}
	switch engine, isKnown := port.Of(db).(interface{ IsRemote() bool }); {
	case !isKnown: // it is an adapter, so the target must be tolerable for both kinds
		s.target = 50 * time.Millisecond
	case engine.IsRemote(): // a page locks only its own rows, and MongoDB allows a transaction a minute
		s.target, s.timeout = 500*time.Millisecond, 5*time.Second
	default: // an embedded database has one writer, so every other write waits for the page
		s.target = 4 * time.Millisecond
	}
	s.timeout = min(s.timeout, deliveryTimeout)
	return s
}

// Timeout returns the time limit of the function for a page of several items. The wait for the transaction to begin
// does not count.
func (s *PageSizer) Timeout() time.Duration { return s.timeout }

// Limit returns the maximum number of items in the next page, which is at least 1.
func (s *PageSizer) Limit() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().Before(s.contendedUntil) {
		return min(s.limit, max(s.limit/contentionDivisor, minContendedItems))
	}
	return s.limit
}

// WatchContention runs the transaction of a page. If another write of this process has to wait for it, the next pages
// are so small that they hold the database's only writer little longer than a single item would.
func (s *PageSizer) WatchContention(ctx context.Context, transact func(ctx context.Context) error) error {
	var waits handlertx.Waits
	err := transact(handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.Waits = &waits }))
	if waits.ByOthers.Load() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.contendedUntil = time.Now().Add(contentionTime)
	}
	return err
}

// Fit returns how many of the waiting items make the next page, which always includes the first one.
func (s *PageSizer) Fit(waiting int, bytesOf func(item int) int) int {
	count := min(waiting, s.Limit())
	bytes := 0
	for i := range count {
		bytes += bytesOf(i)
		if bytes > MaxPageBytes {
			return max(i, 1)
		}
	}
	return count
}

// Record adapts the limit to the time that the function took for a successful page, without the begin and the commit of
// its transaction. It logs a warning if the function has become too slow for pages of several items.
func (s *PageSizer) Record(ctx context.Context, items int, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if items == 1 && (s.fastestSingle == 0 || took < s.fastestSingle || s.limit == 1) {
		s.fastestSingle = max(took, 1)
	}
	s.ceiling = min(s.ceiling+float64(items)/itemsPerRaise, MaxPageItems)
	fitting := int(min(s.fittingItems(items, took), s.ceiling))
	if took > s.fastestSingle+s.allowance() {
		s.limit = fitting
	} else {
		s.limit = max(s.limit, min(fitting, items*maxPageGrowth))
	}
	switch {
	case items > 1:
		s.hasWarned = false
	case s.limit == 1 && 2*took > s.timeout && !s.hasWarned:
		s.hasWarned = true
		s.logger.WarnContext(ctx, "observer: the page function is so slow that each page has only one event: "+
			"look for a slow statement in it, such as one that reads a whole table",
			"reason", fmt.Sprintf("one event took %v, and a page of several may take %v", took.Round(time.Millisecond), s.timeout))
	}
}

// allowance returns how much longer than the fixed cost a page may take. With a large fixed cost, that is as much
// again, but only a quarter of what the time limit leaves, because a page that runs into the limit loses its work.
func (s *PageSizer) allowance() time.Duration {
	return min(s.target+s.fastestSingle, (s.timeout-s.fastestSingle)/4)
}

// fittingItems predicts from a page how many items fit into the fixed cost and the allowance, which is at least 1.
func (s *PageSizer) fittingItems(items int, took time.Duration) float64 {
	allowance := float64(s.allowance())
	switch {
	case allowance <= 0:
		return 1
	case items == 1:
		return max(1+allowance/float64(max(took, 1)), 2)
	}
	furtherItems, furtherTime := float64(items-1), float64(max(took-s.fastestSingle, 1))
	return 1 + furtherItems*allowance/furtherTime
}

// RecordFailure lowers the limit after a failed page, which may have been too large for the function or the database.
func (s *PageSizer) RecordFailure(items int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if items >= min(SmallPageItems, s.limit) { // a shorter page, as under a light load, says nothing about sizes
		s.ceiling = float64(max(items/2, 1))
	}
	s.limit = max(min(items/2, SmallPageItems), 1)
}
