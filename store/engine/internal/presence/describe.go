package presence

import (
	"crypto/rand"
	"slices"

	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

const (
	mostDutyBytes = 8 << 10 // about how much of a row the duties can take
	dutyOverhead  = 64      // of the JSON around the texts of a duty
	nameOverhead  = 3       // likewise, of a name
	mostWorkers   = 32      // whose names a row has
)

// instance tells this process from others with its host and its process id, which containers can share. It never changes.
var instance = rand.Text()

// identify returns what the operating system and the build say about this process.
func identify() schema.Process {
	o := registry.OwnOrigin()
	return schema.Process{Instance: instance, Name: o.Program, Host: o.Host, PID: o.PID, Version: o.Version, Library: o.Library}
}

func dutiesOf(entries []*entry) []schema.Duty {
	duties := make([]registry.Duty, len(entries))
	for i, e := range entries {
		duties[i] = e.duty
	}
	return Encode(duties...)
}

// workersOf returns the first names under which the runners lease jobs.
func workersOf(entries []*entry) (names []string, hasMore bool) {
	for _, e := range entries {
		if e.worker != "" {
			names = append(names, e.worker)
		}
	}
	slices.Sort(names)
	return names[:min(len(names), mostWorkers)], len(names) > mostWorkers
}

// Encode returns duties as a row has them: merged, and cut to a limited size. What does not fit is replaced by a partial duty.
func Encode(duties ...registry.Duty) []schema.Duty {
	var stored []schema.Duty
	var omitted []registry.DutyKind
	room := mostDutyBytes
	for _, d := range registry.MergeDuties(duties) {
		room -= dutyOverhead + len(d.Scope.EventStore) + len(d.Scope.Namespace) + len(d.Sequence)
		if room < 0 {
			omitted = append(omitted, d.Kind)
			continue
		}
		for i, name := range d.Names {
			room -= nameOverhead + len(name)
			if room < 0 {
				d.Names = d.Names[:i]
				d.IsPartial = true
				break
			}
		}
		stored = append(stored, schema.EncodeDuty(d))
	}
	for _, kind := range slices.Compact(omitted) {
		stored = append(stored, schema.Duty{Kind: kind, IsPartial: true})
	}
	return stored
}
