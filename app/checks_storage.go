package app

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
)

// noteForEver tells the store once which records the service keeps on purpose, so that the end of an earlier policy raises no alarm.
// After a failure, the next check tries again.
func (s *Service) noteForEver(ctx context.Context) {
	noter, canNote := port.Of(s.db).(inspect.ForEverNoter)
	if kinds := s.keptForEver(); canNote && len(kinds) > 0 && !s.hasNotedForEver.Load() {
		s.hasNotedForEver.Store(noter.NoteForEver(ctx, kinds...) == nil)
	}
}

// keptForEver leaves out the kinds about which the user has not decided.
func (s *Service) keptForEver() (kinds []inspect.RecordKind) {
	r := s.options.Retention
	for kind, own := range map[inspect.RecordKind]time.Duration{
		inspect.AnswerRecords: r.Answers,
		inspect.InboxRecords:  r.Inbox,
		inspect.OutboxRecords: r.Effects,
		inspect.JobRecords:    r.Jobs,
		inspect.JobIDRecords:  r.JobIDs,
	} {
		if cmp.Or(own, s.options.Keep) == Forever {
			kinds = append(kinds, kind)
		}
	}
	if len(kinds) > 0 && !s.options.hasPolicy() {
		kinds = append(kinds, inspect.EvidenceRecords)
	}
	return kinds
}

// checkSnapshot logs each old snapshot once.
func (c *checker) checkSnapshot(ctx context.Context) {
	finder, canTell := port.Of(c.db).(inspect.OldSnapshotFinder)
	if !canTell {
		return
	}
	old, err := finder.FindOldSnapshot(ctx)
	if err != nil { // the other parts report a store that does not answer
		return
	}
	if old != nil && !isSameSnapshot(old, c.snapshot) {
		c.warnings().WarnContext(ctx, "app: "+old.Problem(), "holder", old.Culprit(), "remedy", old.Remedy())
	}
	c.snapshot = old
}

func isSameSnapshot(a, b *inspect.OldSnapshot) bool {
	return b != nil && a.Holder == b.Holder && a.Name == b.Name && a.PID == b.PID && a.Since.Equal(b.Since)
}
