package recipe

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/testing/harness/tier"
)

// A restore is one way to lose a database.
type restore struct {
	first, last int  // the indexes of the steps whose work is lost
	hasMessages bool // the backup has the messages of the first step
	worksFirst  bool // the workers start before the lost messages are sent again
}

// A resending is one way in which the lost messages come again.
type resending struct {
	name        string
	steps       []Step
	hasOmission bool
}

func playRestores(tr *trial) {
	for _, s := range listRestores(tr.Steps) {
		for _, again := range s.listResendings(tr.Steps) {
			if again.hasOmission && !tr.hasEffects && !tier.IsThorough() {
				continue // the run would only look at empty books
			}
			if tr.skipsRun() {
				continue
			}
			tr.runOnSQLite(fmt.Sprintf("restore %+v, %s", s, again.name), func(r *run) {
				s.loseDatabase(r)
				r.hasOmission = again.hasOmission
				s.followRunbook(r, again.steps)
				r.play(r.Steps[s.last+1:]...)
			})
		}
	}
}

func listRestores(steps []Step) (restores []restore) {
	for first, step := range steps {
		isLost := func(i int) bool { return i < len(steps) && steps[i].At-step.At < Day }
		for last := first; isLost(last); last++ {
			if isLost(last+1) && !tier.IsThorough() {
				continue
			}
			for _, hasMessages := range []bool{false, true} {
				for _, worksFirst := range []bool{false, true} {
					if s := (restore{first, last, hasMessages, worksFirst}); !s.isRedundant(steps) {
						restores = append(restores, s)
					}
				}
			}
		}
	}
	return restores
}

// isRedundant reports whether an option is set that changes nothing, because it concerns no message.
func (s restore) isRedundant(steps []Step) bool {
	hasAny := func(step Step) bool { return len(step.Messages) > 0 }
	return s.hasMessages && !hasAny(steps[s.first]) || s.worksFirst && !slices.ContainsFunc(s.lostSteps(steps), hasAny)
}

// lostSteps returns a copy of the steps that follow the backup.
func (s restore) lostSteps(steps []Step) []Step {
	lost := slices.Clone(steps[s.first : s.last+1])
	if s.hasMessages {
		lost[0].Messages = nil
	}
	return lost
}

// listResendings returns the old order, and then the swaps and the omissions. Outside of make thorough, only one
// restore varies a step: the one whose backup is taken right before that step.
func (s restore) listResendings(steps []Step) []resending {
	resendings := []resending{{name: "in the old order", steps: s.lostSteps(steps)}}
	for i, step := range s.lostSteps(steps) {
		if (i > 0 || s.worksFirst) && !tier.IsThorough() {
			break
		}
		if len(step.Messages) > 1 {
			swapped := s.lostSteps(steps)
			swapped[i].Messages = slices.Clone(step.Messages)
			slices.Reverse(swapped[i].Messages)
			resendings = append(resendings, resending{name: fmt.Sprintf("step %d swapped", s.first+i), steps: swapped})
		}
		for omitted := range step.Messages {
			rest := s.lostSteps(steps)
			rest[i].Messages = slices.Concat(step.Messages[:omitted], step.Messages[omitted+1:])
			name := fmt.Sprintf("without message %d of step %d", omitted, s.first+i)
			resendings = append(resendings, resending{name: name, steps: rest, hasOmission: true})
		}
	}
	return resendings
}

// loseDatabase plays the story through the last lost step, stops all processes, and restores the backup.
func (s restore) loseDatabase(r *run) {
	r.start(r.Deploy)
	if s.first == 0 {
		r.settle() // a service looks for work when it starts, which gives the store its id
	}
	r.play(r.Steps[:s.first]...)
	if s.hasMessages {
		r.deliver(r.Steps[s.first])
	}
	backup := backUp(r.t, r.processes[0].SQL)
	r.play(s.lostSteps(r.Steps)...)

	r.stopAll()
	now := r.database.Now()
	r.database = newSQLite(r.t, backup, &r.fault)
	r.database.Set(now.Add(pause))
}
