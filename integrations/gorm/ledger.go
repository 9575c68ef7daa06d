package csgorm

import (
	"errors"
	"regexp"
	"slices"

	"github.com/countersign/countersign/store"
)

var errLostWrite = &store.StatementError{Err: errors.New("csgorm: the rollback of a Transaction or Begin has also undone " +
	"a write through another handle: write through the transaction's own handle, or after it has ended")}

// A ledger notices a rollback that undoes the writes of another handle. Plain GORM keeps those, because
// they have a connection of their own.
type ledger struct {
	marks        map[string]mark // by the savepoint's name
	writes       []write         // that no rollback has undone, oldest first
	stack        []*savepoint    // ours that have not ended, and that the database still has; oldest first
	now          int             // counts the savepoints
	hasLostWrite bool
}

// A mark is where a savepoint was set.
type mark struct {
	at    int
	owner *savepoint // nil for SavePoint on the outermost handle, whose rollback is meant to undo everything
}

type write struct {
	at      int
	through *savepoint // nil for the outermost handle
}

func (l *ledger) noteSavepoint(name string, owner *savepoint) {
	l.now++
	l.marks[name] = mark{at: l.now, owner: owner}
}

func (l *ledger) noteWrite(through *savepoint) {
	l.writes = append(l.writes, write{at: l.now, through: through})
}

func (l *ledger) noteRollback(name string) {
	m, ok := l.marks[name]
	if !ok {
		return
	}
	kept := len(l.writes)
	for kept > 0 && l.writes[kept-1].at >= m.at {
		kept--
	}
	isForeign := func(w write) bool { return !w.through.isWithin(m.owner) }
	if m.owner != nil && slices.ContainsFunc(l.writes[kept:], isForeign) {
		l.hasLostWrite = true
	}
	l.writes = l.writes[:kept]
	l.stack = slices.DeleteFunc(l.stack, func(s *savepoint) bool { return l.marks[s.name].at >= m.at })
}

func (l *ledger) err() error {
	if l.hasLostWrite {
		return errLostWrite
	}
	return nil
}

var (
	selectStart = regexp.MustCompile(`(?is)^(?:[\s(]|/\*.*?\*/|--[^\n]*\n)*select\b`)
	writingWord = regexp.MustCompile(`(?i)\b(?:insert|update|delete|merge|replace\s+into|call)\b`)
)

// mayWrite is for statements that return rows.
func mayWrite(query string) bool {
	return !selectStart.MatchString(query) && writingWord.MatchString(query)
}
