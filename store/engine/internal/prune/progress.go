package prune

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Progress says which retention applies to a kind of records, and how far its passes have come. The times are the store's.
type Progress struct {
	Kind     Kind
	Mode     inspect.PruningMode
	Keep     time.Duration // the shortest period among the policies in force; 0 for evidence, whose contracts decide
	Interval time.Duration // between the beginnings of two passes

	Began, Ended time.Time // of the last complete pass; zero before the first. It has deleted what was older than Keep at Began
	RunningSince time.Time // zero unless a pass has begun and not ended
	Due          time.Time // of the pass after the last complete one, so it is in the past while that pass runs
	ConfirmedAt  time.Time // when a runner last had this policy. It says so with each step, and at least every two hours
}

// onDemandGrace is how long a pass on demand stands in for a runner that has stopped. So a daily one ends that warning, and a single
// one does not.
const onDemandGrace = 2 * day

// ReadProgress returns the progress of each kind that somebody prunes, or keeps for ever on purpose. If all runners have stopped, the
// last policies stay in force, unless a note or passes on demand have taken their place.
func ReadProgress(ctx context.Context, r driver.Reader) ([]Progress, error) {
	values, err := readProperties(ctx, r, scheduleProperty, schema.ForEverProperty, passesProperty, passesWithIDsProperty)
	if err != nil {
		return nil, err
	}
	now, err := r.Now(ctx)
	if err != nil {
		return nil, err
	}
	notes := decodeNotes(values[schema.ForEverProperty])
	s := slices.DeleteFunc(decodeSchedule(values[scheduleProperty]), func(p scheduledPass) bool { return notes.hasEnded(p, now) })
	cursors := slices.Concat(decodeCursors(values[passesProperty]), decodeCursors(values[passesWithIDsProperty]))
	var all []Progress
	for _, kind := range []Kind{KindAnswers, KindInbox, KindEffects, KindJobs, KindJobIDs, KindEvidence} {
		scheduled := s.inForce(kind)
		onDemand, wasDemanded := cursors.lastPass(kind)
		isRecent := now.Sub(onDemand.Ended).Abs() < onDemandGrace
		_, isNoted := notes[kind]
		switch {
		case wasDemanded && scheduled == nil:
			all = append(all, onDemand)
		case wasDemanded && isRecent && scheduled.isSilent(now) && onDemand.Ended.After(scheduled.ConfirmedAt):
			all = append(all, onDemand)
		case scheduled != nil:
			all = append(all, scheduled.progress())
		case isNoted:
			all = append(all, Progress{Kind: kind, Mode: inspect.KeptForEver})
		}
	}
	return all, nil
}

func readProperties(ctx context.Context, r driver.Reader, names ...string) (map[string]string, error) {
	var keys []schema.PropertyRow
	for _, name := range names {
		keys = append(keys, schema.PropertyRow{Name: name})
	}
	read := table.Find(schema.PropertyByName, keys...)
	if err := r.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	values := map[string]string{}
	for _, row := range read.Rows() {
		values[row.Name] = row.Value
	}
	return values, nil
}

func (p *scheduledPass) progress() Progress {
	due := p.RunningSince
	if !p.Began.IsZero() {
		due = p.Began.Add(p.Interval)
	}
	return Progress{
		Kind: p.Kind, Keep: p.Period, Interval: p.Interval,
		Began: p.Began, Ended: p.Ended, RunningSince: p.RunningSince, Due: due, ConfirmedAt: p.ConfirmedAt,
	}
}

// isSilent reports whether a runner would have confirmed the pass by now.
func (p *scheduledPass) isSilent(now time.Time) bool {
	return now.Sub(p.ConfirmedAt) > min(p.Interval, 2*longestWait)+clockjump.Slack
}

// lastPass returns the complete pass over a kind that has ended last.
func (all passCursors) lastPass(kind Kind) (last Progress, isFound bool) {
	for _, c := range all {
		duties := dutiesOf(c.Ages.policy())
		at := slices.IndexFunc(duties, func(d duty) bool { return d.kind == kind })
		if at >= 0 && c.Ended.After(last.Ended) {
			last = Progress{Kind: kind, Mode: inspect.PrunedOnDemand, Keep: duties[at].period, Ended: c.Ended}
		}
	}
	return last, !last.Ended.IsZero()
}

// inForce returns the pass with the shortest period of a kind, or nil. It leaves out those whose runners have gone: they were
// replaced, or have missed several confirmations while other runners made theirs.
func (s schedule) inForce(kind Kind) (shortest *scheduledPass) {
	const missed = 3
	var latest time.Time
	for _, p := range s {
		latest = later(latest, p.ConfirmedAt)
	}
	for i := range s {
		p := &s[i]
		hasLapsed := latest.Sub(p.ConfirmedAt) > missed*min(p.Interval, longestWait)+clockjump.Slack
		if p.Kind != kind || p.IsReplaced || hasLapsed {
			continue
		}
		if shortest == nil || p.Period < shortest.Period {
			shortest = p
		}
	}
	return shortest
}

// longestDeployment is how long a runner can go on beside the process that replaces it.
const longestDeployment = time.Hour

// forEverNotes are the value of [schema.ForEverProperty]. They tell pruning that was turned off from pruning that has broken down.
// Runners never read them.
type forEverNotes map[Kind]time.Time

// decodeNotes returns no notes if it can't read the value.
func decodeNotes(value string) (notes forEverNotes) {
	if json.Unmarshal([]byte(value), &notes) != nil || notes == nil {
		return forEverNotes{}
	}
	return notes
}

// hasEnded reports whether the runners of a pass have made way for a process that keeps its kind for ever. One that has outlasted
// the start of that process belongs to another service, so its silence is still a problem.
func (notes forEverNotes) hasEnded(p scheduledPass, now time.Time) bool {
	noted, isNoted := notes[p.Kind]
	return isNoted && !clockjump.IsAhead(noted, now) && p.isSilent(now) && p.ConfirmedAt.Sub(noted) < longestDeployment
}

// NoteForEver records that a process has started which keeps some kinds for ever on purpose.
func NoteForEver(ctx context.Context, db driver.Driver, kept []Kind) error {
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		before, err := txn.ReadProperty(ctx, tx, schema.LockProperty, schema.ForEverProperty)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		notes := decodeNotes(before)
		for _, kind := range kept {
			notes[kind] = now
		}
		value, err := json.Marshal(notes)
		if err != nil {
			return err
		}
		return txn.WriteProperty(ctx, tx, schema.ForEverProperty, before, string(value))
	}, unknownPruning)
}
