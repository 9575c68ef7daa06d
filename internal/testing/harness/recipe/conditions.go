package recipe

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/require"
)

// A Condition is a kind of trouble. All but the races run on SQLite.
type Condition struct {
	name string
	play func(*trial)
}

var (
	// Failures hits each commit in turn: the commit fails, its reply is lost, or the process dies before it.
	// Only make thorough lets the process die after each commit, and lets the commits of a worker with flows fail.
	// A sample lets each commit fail, and has the other faults at every third one.
	Failures = Condition{"failures", playFailures}

	// Restores takes a backup before and after the messages of each step, loses the steps of the next 24 hours, and
	// follows "After a restore" in docs/run/restore.md. The lost messages come again in their old order, with those
	// of one step swapped, and with each one left out in turn. In make thorough, it also loses each shorter period, and
	// combines each swap and each omission with every backup.
	//
	// An omission changes the story, so the only check is then that the [Books] repeat no effect. An entry may occur as
	// often as in Want, or once if Want lacks it, like the refund of an order whose payment is lost.
	Restores = Condition{"restores", playRestores}

	// Retention deletes all finished records after each step, and then delivers all earlier messages again.
	Retention = Condition{"retention", playRetention}

	// Rollout runs the old code alongside the new code. One process always gets the work first, and at some step
	// the two swap. At the end, only the new code runs.
	Rollout = Condition{"rollout", playRollouts}

	// PostgresRace gives all messages of a step to two stores at once, while both do the work that is due.
	PostgresRace = Condition{"postgres", func(tr *trial) { playRaces(tr, newPostgres) }}

	// MongoRace is [PostgresRace] on MongoDB.
	MongoRace = Condition{"mongo", func(tr *trial) { playRaces(tr, newMongo) }}
)

func playFailures(tr *trial) {
	playFault(tr, countersigntest.Unavailable, "commit %d fails")
	playFault(tr, countersigntest.LostReply, "commit %d loses its reply")
	playFault(tr, countersigntest.KilledBefore, "the process dies before commit %d")
	if tier.IsThorough() {
		playFault(tr, countersigntest.KilledAfter, "the process dies after commit %d")
	}
}

// playFault moves a fault from commit to commit. The last run has too few commits for it, and so is without a fault.
func playFault(tr *trial, kind countersigntest.Fault, nameFormat string) {
	for commit, wasHit := int64(1), true; wasHit; commit++ {
		if kind != countersigntest.Unavailable && tr.skipsRun() {
			continue
		}
		wasHit = false
		tr.runOnSQLite(fmt.Sprintf(nameFormat, commit), func(r *run) {
			r.fault.kind = kind
			r.fault.commit = commit
			r.fault.sparesFlows = kind == countersigntest.Unavailable && !tier.IsThorough()
			r.start(r.Deploy)
			r.play(r.Steps...)
			wasHit = r.fault.hasHappened()
			require.True(r.t, wasHit || commit > 1, "the recipe commits nothing")
		})
	}
}

func playRetention(tr *trial) {
	const keep = time.Minute
	policy := retention.Policy{Answers: keep, Inbox: keep, Jobs: keep, Effects: keep}
	tr.runOnSQLite("retention", func(r *run) {
		r.start(r.Deploy)
		for i, step := range r.Steps {
			r.play(step)
			r.database.Advance(time.Hour)
			_, err := retention.PruneAll(r.t.Context(), r.processes[0].DB, policy, nil)
			require.NoError(r.t, err)
			if !r.KeysExpire {
				r.play(r.Steps[:i+1]...)
			}
		}
	})
}

func playRollouts(tr *trial) {
	for turn := range tr.Steps {
		for _, leader := range []string{"old", "new"} {
			if tr.skipsRun() {
				continue
			}
			tr.runOnSQLite(fmt.Sprintf("the %s code is faster for %d steps", leader, turn), func(r *run) {
				r.start(r.Old)
				r.start(r.Deploy)
				if leader == "new" {
					slices.Reverse(r.processes)
				}
				r.play(r.Steps[:turn]...)
				slices.Reverse(r.processes)
				r.play(r.Steps[turn:]...)
				r.stopAll()
				r.start(r.Deploy)
			})
		}
	}
}

func playRaces(tr *trial, newDatabase func(*testing.T, Recipe) database) {
	count := 1
	if tier.IsThorough() {
		count = 5
	}
	for range count {
		r := tr.newRun(tr.t, "a race")
		r.database = newDatabase(tr.t, tr.Recipe)
		r.database.Set(Start)
		r.isRace = true
		r.start(r.Deploy)
		r.start(r.Deploy)
		for _, step := range r.Steps {
			r.race(step)
		}
		tr.check(r)
	}
}
