package postgres

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A Planned is a statement with the calls that change the planner's settings for it.
type Planned struct {
	Text, Settings string
	Args           []any
}

// AllPlannerSettings are the calls for the statements that need most.
var AllPlannerSettings = pgsql.PlannerSettings[pgsql.AllSettings].Set

func planned(st *pgsql.Statement) Planned {
	return Planned{Text: st.Text, Settings: pgsql.PlannerSettings[st.Planning].Set, Args: st.Args}
}

func newTexts() *pgsql.Texts { return &pgsql.Texts{Schema: DefaultSchema} }

// PlannedRead returns the statement for a read.
func PlannedRead(r *driver.Read) Planned { return planned(newTexts().Find(r)) }

// PlannedWrite returns the statement for a write.
func PlannedWrite(w driver.Write) Planned { return planned(newTexts().Write([]driver.Write{w})) }

// PlannedGuess returns the statement that compares rows.
func PlannedGuess(same driver.Same) Planned {
	return planned(newTexts().Guess([]driver.Same{same}, nil))
}

// PlannedPurge returns the statement for a purge.
func PlannedPurge(p driver.Purge) Planned { return planned(newTexts().Purge(p)) }

// PlannedDeleteAll returns the statement that deletes by the beginning of a key.
func PlannedDeleteAll(t *driver.Table, key []any) Planned {
	return planned(newTexts().DeleteAll(t, key))
}
