package csgorm

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"sync"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

var errLostWrite = &store.StatementError{Err: errors.New("csgorm: the rollback of a Transaction or Begin has also undone " +
	"a write through another handle: write through the transaction's own handle, or after it has ended")}

// A ledger notices a rollback that undoes the writes of another handle. Plain GORM keeps those, because
// they have a connection of their own.
//
// The handle of Begin has its own [savepoint]. That of Transaction is only a session of the outer one,
// and differs from it in nothing but the address of its Config.
type ledger struct {
	mu           sync.Mutex
	now          int             // counts the savepoints
	marks        map[string]mark // by the savepoint's name
	writes       []write         // that no rollback has undone, oldest first
	outer        map[*gorm.Config]bool
	transactions int // calls of Transaction that may be running: GORM does not tell of a success
	hasLostWrite bool
}

// A mark is where a savepoint was set.
type mark struct {
	at            int
	owner         *savepoint // nil for the outermost handle
	isTransaction bool       // of Transaction on the outermost handle
}

type write struct {
	at      int
	through *savepoint // nil for the outermost handle
	outerAt int        // when a call on an outer handle began that has led to the write, or 0
}

type outerAtKey struct{ *ledger }

// tag is a scope, which GORM calls before each statement. Hooks and associations inherit its context.
func (l *ledger) tag(db *gorm.DB) *gorm.DB {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.transactions == 0 {
		l.outer[db.Config] = true
	}
	outerAt := 0
	if l.outer[db.Config] {
		outerAt = l.now
	}
	db.Statement.Context = context.WithValue(db.Statement.Context, outerAtKey{l}, outerAt)
	return db
}

var transactionName = regexp.MustCompile(`^sp\d+$`)

func (l *ledger) noteSavepoint(name string, owner *savepoint) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now++
	m := mark{at: l.now, owner: owner, isTransaction: owner == nil && transactionName.MatchString(name)}
	l.marks[name] = m
	if m.isTransaction {
		l.transactions++
	}
}

func (l *ledger) noteWrite(ctx context.Context, through *savepoint) {
	l.mu.Lock()
	defer l.mu.Unlock()
	outerAt, _ := ctx.Value(outerAtKey{l}).(int)
	l.writes = append(l.writes, write{at: l.now, through: through, outerAt: outerAt})
}

func (l *ledger) noteRollback(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m, ok := l.marks[name]
	if !ok {
		return
	}
	if m.isTransaction {
		l.transactions--
	}
	kept := len(l.writes)
	for kept > 0 && l.writes[kept-1].at >= m.at {
		kept--
	}
	if slices.ContainsFunc(l.writes[kept:], func(w write) bool { return l.isForeign(w, m) }) {
		l.hasLostWrite = true
	}
	l.writes = l.writes[:kept]
}

// isForeign reports whether w, which came after m, belongs to another transaction in plain GORM.
func (l *ledger) isForeign(w write, m mark) bool {
	if m.owner != nil {
		return w.through != m.owner
	}
	isOfEarlierBegin := w.through != nil && l.marks[w.through.name].at < m.at
	return m.isTransaction && (w.outerAt >= m.at || isOfEarlierBegin)
}

func (l *ledger) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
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
