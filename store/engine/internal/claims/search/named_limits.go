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

// A search reads named limits without locks, so that a worker needs no transaction to learn that they are full. It does so only for the
// triggers that had limits when the process last saw them, and for those that have jobs with keys.
//
// It saves even that once some claims in a row have got jobs, and no limit has held one back. The claim that then meets a full limit
// ends this shortcut, and the search begins again. Each transaction reads the limits itself, so this decides nothing.
const trustedAfter = 4 // claims

// NoteRoom follows a committed claim that has met named limits.
func (s *State) NoteRoom(hasRoom bool) {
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
func (s *Search) readRooms(ctx context.Context, triggers []string, now time.Time) (rooms map[string]int, _ error) {
	book := s.limitBook()
	if err := book.ReadLimits(ctx, s.Handle.DB, triggers); err != nil {
		return nil, err
	}
	demand := map[limits.Key]int{}
	for _, trigger := range triggers {
		for _, k := range keysWithoutKey(book, trigger) {
			demand[k] = 1
		}
	}
	if err := book.ReadKeys(ctx, s.Handle.DB, demand, now); err != nil {
		return nil, err
	}
	rooms = map[string]int{}
	for _, trigger := range triggers {
		rooms[trigger] = s.request.Max
		for _, k := range keysWithoutKey(book, trigger) {
			u := book.Use(k)
			if u.Room(now) == 0 {
				rooms[trigger] = 0
				s.noteNoRoom(u, now)
			}
			if u.Options.Concurrency > 0 { // its places are only an upper bound
				rooms[trigger] = min(rooms[trigger], u.Options.Concurrency)
			}
		}
	}
	return rooms, nil
}

// keysWithoutKey returns where the jobs of a trigger count in the limits that are not per key.
func keysWithoutKey(book *limits.Book, trigger string) (keys []limits.Key) {
	for _, limit := range book.LimitsOf(trigger) {
		if !limit.PerKey {
			keys = append(keys, limits.Key{Limit: limit.Name})
		}
	}
	return keys
}

func (s *Search) noteNoRoom(u *limits.Use, now time.Time) {
	s.Next = min(s.Next, u.UntilRoom(now))
	s.Obstacles.NoteFull(jobhost.NamedLimits, u.Wait(now))
}

// findFullKinds returns the kinds that can't begin in any queue, in ascending order. A large scope leaves them out as a whole.
func (s *Search) findFullKinds(ctx context.Context, now time.Time) ([]string, error) {
	kinds := s.Limits.Of(s.request.Scope.EventStore).KindsWithoutKeys()
	kinds = slices.DeleteFunc(kinds, func(kind string) bool {
		return !WantsTrigger(s.request, kind) && !WantsTrigger(s.request, occurrence.GiveUpTrigger(kind))
	})
	if len(kinds) == 0 || s.ignoresLimits || s.expectsRoom {
		return nil, nil
	}
	rooms, err := s.readRooms(ctx, kinds, now)
	return slices.DeleteFunc(kinds, func(kind string) bool { return rooms[kind] > 0 }), err
}

// applyLimits follows [Search.noteProbe]. It sets aside the triggers that named limits leave no room, and finds the keys of the others.
func (s *Search) applyLimits(ctx context.Context, triggers []schema.QueueTriggerRow, now time.Time) error {
	seen := s.Limits.Of(s.request.Scope.EventStore)
	var limited []*DueTrigger
	var names []string
	for _, row := range triggers {
		if t := s.probed[row.Key()]; t != nil && (t.firstReady.IsInSlot() || seen.Has(t.Trigger)) {
			limited = append(limited, t)
			names = append(names, t.Trigger)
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
	share := max(2*s.request.Max/len(limited), LeastKeys)
	var scans []*KeyScan
	for _, t := range limited {
		switch room := rooms[t.Trigger]; {
		case room == 0 && !t.mayQuarantine:
			s.SetAside(t.Key())
		case room > 0 && (t.firstReady.IsInSlot() || len(limitsPerKey(book, t.Trigger)) > 0):
			t.Scan = s.rounds.newScan(s.State, t, max(min(room, share), LeastKeys))
			scans = append(scans, t.Scan)
		}
	}
	if err := ScanKeys(ctx, s.Handle.DB, book, scans, now); err != nil {
		return err
	}
	for _, scan := range scans {
		s.noteScan(scan, now)
	}
	return nil
}

func limitsPerKey(book *limits.Book, trigger string) []schema.LimitRow {
	return slices.DeleteFunc(book.LimitsOf(trigger), func(limit schema.LimitRow) bool { return !limit.PerKey })
}

// noteScan corrects the trigger and its entry in the list by the keys that have room.
func (s *Search) noteScan(scan *KeyScan, now time.Time) {
	t := scan.Trigger
	scan.noteEnd()
	for _, u := range scan.full {
		s.noteNoRoom(u, now)
	}
	if !slices.Contains(t.Sections, schema.DelayedSection) {
		t.dropSection(schema.RequeuedSection)
		t.dropSection(schema.ReadySection)
	}
	for _, job := range scan.openPlain {
		t.AddSections(job.Section())
	}
	firsts := slices.Concat(scan.Open, scan.openPlain, t.firstTimed)
	if len(firsts) == 0 {
		s.SetAside(t.Key())
		s.draft.explain(scan)
		return
	}
	entries := map[schema.QueueTriggerKey]ListedTrigger{}
	for _, job := range firsts {
		keepFirst(entries, s.entryOf(job))
	}
	if timer, ok := s.timers[t.Key()]; ok && len(t.firstTimed) > 0 {
		keepFirst(entries, timer)
	}
	s.list.Set(entries[t.Key()], t.Turn)
}
