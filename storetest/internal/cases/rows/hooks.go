package rows

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A hook that does nothing would let every backend pass, and one that writes outside of the transaction would let each one fail. So
// the cases check the hooks before they rely on them.

// TakenRow is the id of a row that exists in each session.
const TakenRow = "taken"

// checkFields fails if the harness has only some of the hooks that belong together.
func checkFields(t suite.T, h suite.Harness) {
	t.Helper()
	switch {
	case h.WriteRow == nil && h.CountRows == nil:
		t.Fatalf("Harness.WriteRow and Harness.CountRows are nil. Set both: without rows of the user's, the suite can't see what Harness.Endings do")
	case h.WriteRow == nil:
		t.Fatalf("Harness.CountRows is set, but Harness.WriteRow is nil. Set both")
	case h.CountRows == nil:
		t.Fatalf("Harness.WriteRow is set, but Harness.CountRows is nil. Set both")
	}
	for _, name := range slices.Sorted(maps.Keys(h.Endings)) {
		if h.Endings[name] == nil {
			t.Fatalf("Harness.Endings[%q] is nil", name)
		}
	}
}

// checkRowHooks commits one row, rolls one back, and writes the first one again.
func (s *rowSession) checkRowHooks() {
	s.Helper()
	fail := func(problem, cause string) {
		s.Helper()
		s.Fatalf("%s.\n%s%s", problem, suite.CauseLabel, cause)
	}
	if s.countRows(TakenRow) != 0 {
		fail("Harness.CountRows finds a row in a new database", "Harness.New does not create an empty table, or CountRows returns a constant.")
	}
	if err := s.writeAlone(TakenRow, nil); err != nil {
		fail("a transaction with one call of Harness.WriteRow has failed: "+err.Error(),
			"Harness.New does not create the table. If the statement has waited for a lock, WriteRow writes outside of the transaction.")
	}
	if s.countRows(TakenRow) != 1 {
		fail("Harness.CountRows does not find exactly one row after Harness.WriteRow and a commit",
			"WriteRow does nothing, the hooks use different tables or databases, or Atomically does not commit the user's statements.")
	}
	const undone = "undone"
	if s.countRows(undone) != 0 {
		fail("Harness.CountRows finds a row that was never written", "it counts all rows, and not those with the given id.")
	}
	_ = s.writeAlone(undone, model.ErrBody)
	if s.countRows(undone) != 0 {
		fail("a row of Harness.WriteRow is stored although its transaction was rolled back",
			"WriteRow writes outside of the transaction, for example through the pool; or the table has no transactions; or Atomically commits after an error.")
	}
	if s.writeAlone(TakenRow, nil) == nil {
		fail("Harness.WriteRow has written an id twice without an error", "id is not the table's primary key, or WriteRow drops the statement's error.")
	}
}

// writeAlone writes a row in a transaction of its own, whose body then returns end.
func (s *rowSession) writeAlone(id string, end error) error {
	return s.actor.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
		if err := s.hooks.WriteRow(ctx, s.actor.Backend, tx, id); err != nil {
			return err
		}
		return end
	})
}

// checkEnding fails if the transaction survives an ending, with the row that it had written before.
func (s *rowSession) checkEnding(name string) {
	s.Helper()
	d := s.play(s.Context(), throughAtomically, s.endingScript(name, justAfter(firstRow), ignoresErrors))
	if s.countRows(d.disturbed.idOf(firstRow)) > 0 {
		s.Fatalf("Harness.Endings[%q] has not ended the transaction: a row that was written before it is committed. It returned: %v.\n%s%s",
			name, d.disturbance, suite.CauseLabel, "it only makes one statement fail, ends another transaction, or returns before the server has rolled back.")
	}
}
