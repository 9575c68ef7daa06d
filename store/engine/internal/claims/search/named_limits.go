package search

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A search reads named limits without locks, so that a worker needs no transaction to learn that they are full. It does
// so only for the kinds that had limits when the process last saw them, and for those that have jobs with keys.
//
// It saves even that once some claims in a row have got jobs, and no limit has held one back. The claim that then meets
// a full limit ends this shortcut, and the search begins again. Each transaction reads the limits itself, so this
// decides nothing.
const trustedAfter = 4 // claims

// UpdateRoomStreak counts one more claim that no named limit has held back, or resets that count if hasRoom is false.
func (s *State) UpdateRoomStreak(hasRoom bool) {
	if hasRoom {
		s.claimsWithRoom.Add(1)
	} else {
		s.claimsWithRoom.Store(0)
	}
}

func (s *Search) limitBook() *limits.Book {
	if s.book == nil {
		s.book = limits.NewBookWith(s.Limits, s.request.Scope.EventStore)
	}
	return s.book
}

// readRooms returns how many jobs of some kinds the limits without keys let begin, up to what the request asks for.
func (s *Search) readRooms(ctx context.Context, kinds []string, now time.Time) (rooms map[string]int, _ error) {
	book := s.limitBook()
	if err := book.ReadLimits(ctx, s.Handle.DB, kinds); err != nil {
		return nil, err
	}
	demand := map[limits.Key]int{}
	for _, kind := range kinds {
		for _, k := range keysWithoutKey(book, kind) {
			demand[k] = 1
		}
	}
	if err := book.ReadKeys(ctx, s.Handle.DB, demand, now); err != nil {
		return nil, err
	}
	rooms = map[string]int{}
	for _, kind := range kinds {
		rooms[kind] = s.request.Max
		for _, k := range keysWithoutKey(book, kind) {
			u := book.Use(k)
			if u.Room(now) == 0 {
				rooms[kind] = 0
				s.addFullKey(u, now)
			}
			if u.Options.Concurrency > 0 { // its places are only an upper bound
				rooms[kind] = min(rooms[kind], u.Options.Concurrency)
			}
		}
	}
	return rooms, nil
}

// keysWithoutKey returns where the jobs of a kind count in the limits that are not per key.
func keysWithoutKey(book *limits.Book, kind string) (keys []limits.Key) {
	for _, limit := range book.LimitsOf(kind) {
		if !limit.PerKey {
			keys = append(keys, limits.Key{Limit: limit.Name})
		}
	}
	return keys
}

func (s *Search) addFullKey(u *limits.Use, now time.Time) {
	s.Next = min(s.Next, u.UntilRoom(now))
	s.Obstacles.AddFull(jobhost.NamedLimits, u.Wait(now))
}

// findFullKinds returns the kinds that can't begin in any queue, in ascending order. A large scope leaves them out as a
// whole.
func (s *Search) findFullKinds(ctx context.Context, now time.Time) ([]string, error) {
	kinds := s.Limits.Of(s.request.Scope.EventStore).KindsWithoutKeys()
	kinds = slices.DeleteFunc(kinds, func(kind string) bool {
		return !WantsKind(s.request, kind) && !WantsKind(s.request, occurrence.GiveUpTrigger(kind))
	})
	if len(kinds) == 0 || s.ignoresLimits || s.expectsRoom {
		return nil, nil
	}
	rooms, err := s.readRooms(ctx, kinds, now)
	return slices.DeleteFunc(kinds, func(kind string) bool { return rooms[kind] > 0 }), err
}

// applyLimits sets aside the probed kinds whose named limits are full, and finds the next limit keys with room for the
// others. Call it after [Search.applyProbe].
func (s *Search) applyLimits(ctx context.Context, kinds []schema.QueueTriggerRow, now time.Time) error {
	seen := s.Limits.Of(s.request.Scope.EventStore)
	var limited []*DueKind
	var names []string
	for _, row := range kinds {
		if k := s.probed[row.Key()]; k != nil && (k.firstReady.IsInSlot() || seen.Has(k.Trigger)) {
			limited = append(limited, k)
			names = append(names, k.Trigger)
		}
	}
	if len(limited) == 0 || s.ignoresLimits {
		return nil
	}
	rooms := map[string]int{}
	var err error
	if s.expectsRoom {
		for _, name := range names {
			rooms[name] = s.request.Max
		}
	} else if rooms, err = s.readRooms(ctx, names, now); err != nil {
		return err
	}
	book := s.limitBook() // has no limits if they were not read
	share := max(2*s.request.Max/len(limited), MinKeys)
	var scans []*KeyScan
	for _, k := range limited {
		switch room := rooms[k.Trigger]; {
		case room == 0 && !k.mayQuarantine:
			s.SetAside(k.Key())
		case room > 0 && (k.firstReady.IsInSlot() || len(limitsPerKey(book, k.Trigger)) > 0):
			k.Scan = s.rounds.newScan(s.State, k, max(min(room, share), MinKeys))
			scans = append(scans, k.Scan)
		}
	}
	if err := ScanKeys(ctx, s.Handle.DB, book, scans, now); err != nil {
		return err
	}
	for _, scan := range scans {
		s.applyScan(scan, now)
	}
	return nil
}

func limitsPerKey(book *limits.Book, kind string) []schema.LimitRow {
	return slices.DeleteFunc(book.LimitsOf(kind), func(limit schema.LimitRow) bool { return !limit.PerKey })
}

// applyScan corrects the kind and its entry in the list by the keys that have room.
func (s *Search) applyScan(scan *KeyScan, now time.Time) {
	k := scan.Kind
	scan.saveProgress()
	for _, u := range scan.full {
		s.addFullKey(u, now)
	}
	if !slices.Contains(k.Sections, schema.DelayedSection) {
		k.dropSection(schema.RequeuedSection)
		k.dropSection(schema.ReadySection)
	}
	for _, job := range scan.openPlain {
		k.AddSections(job.Section())
	}
	firsts := slices.Concat(scan.Open, scan.openPlain, k.firstTimed)
	if len(firsts) == 0 {
		s.SetAside(k.Key())
		s.draft.explain(scan)
		return
	}
	entries := map[schema.QueueTriggerKey]ListedKind{}
	for _, job := range firsts {
		keepFirst(entries, s.entryOf(job))
	}
	if timer, ok := s.timers[k.Key()]; ok && len(k.firstTimed) > 0 {
		keepFirst(entries, timer)
	}
	s.list.Set(entries[k.Key()], k.Turn)
}
