package csgorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// The statements begin as those of GORM's dialects do.
const (
	setSavepoint = "SAVEPOINT "
	rollbackTo   = "ROLLBACK TO SAVEPOINT "
	release      = "RELEASE SAVEPOINT "
)

// undoTimeout bounds a rollback, which must also run after its context has ended.
const undoTimeout = 30 * time.Second

var errRolledBackPast = &store.StatementError{Err: errors.New("csgorm: the rollback of an earlier Transaction, Begin or write " +
	"has also ended this one, because they share the handler's transaction: run them one after another")}

// A savepoint is a transaction that the handler or GORM has begun.
//
// The database keeps savepoints on a stack, but goroutines end theirs in any order. To release one would also release
// the later ones. So a savepoint that is not the newest commits without a statement, and stays until an earlier one or
// the transaction ends. A rollback can't spare the later ones. They fail when they end, and so does the transaction.
type savepoint struct {
	handle
	parent   *savepoint      // the owner of the handle that has begun it
	ctx      context.Context // of BeginTx
	name     string
	canNest  bool                // false for GORM's default transaction, which covers the writes of hooks and associations
	inStore  handlertx.Savepoint // nil unless the store has set it, under a name of its own
	hasEnded atomic.Bool
}

var (
	_ gorm.Tx               = (*savepoint)(nil) // or a session with PrepareStmt would not count as a transaction
	_ gorm.ConnPoolBeginner = (*savepoint)(nil)
)

// begin sets a savepoint. GORM keeps the pool that it returns even after an error.
func (h handle) begin(ctx context.Context, options *sql.TxOptions, canNest bool) (gorm.ConnPool, error) {
	s := &savepoint{handle: h, parent: h.owner, ctx: ctx, canNest: canNest}
	s.owner = s
	if h.owner != nil && !h.owner.canNest {
		s.hasEnded.Store(true)
		return s, gorm.ErrInvalidTransaction // as in any transaction of GORM
	}
	s.name = fmt.Sprint("countersign_gorm_", h.begun.Add(1))
	err := h.checkIsolation(ctx, options)
	if err == nil {
		err = s.set()
	}
	if err != nil {
		s.hasEnded.Store(true)
		return s, err
	}
	h.open.Add(1)
	return s, nil
}

// BeginTx implements [gorm.ConnPoolBeginner].
func (s *savepoint) BeginTx(ctx context.Context, options *sql.TxOptions) (gorm.ConnPool, error) {
	return s.begin(ctx, options, true)
}

// isWithin reports whether s is outer, or was begun through it. s can be nil.
func (s *savepoint) isWithin(outer *savepoint) bool {
	for ; s != nil; s = s.parent {
		if s == outer {
			return true
		}
	}
	return false
}

// set leaves GORM's default transaction to the store, which saves round trips. The store can't take the others, because a
// handler can end them in any order. For the same reason it gets only one at a time: it gives them all the same name.
func (s *savepoint) set() error {
	s.turn.Lock()
	defer s.turn.Unlock()
	if err := s.awaitRowsFor(s.ctx, setSavepoint); err != nil {
		return err
	}
	isInStore := func(other *savepoint) bool { return other.inStore != nil }
	if !s.canNest && s.savepoints != nil && s.ctx.Err() == nil && !slices.ContainsFunc(s.ledger.stack, isInStore) {
		s.inStore = s.savepoints.Savepoint()
	}
	if s.inStore == nil {
		if err := s.exec(setSavepoint); err != nil {
			return err
		}
	}
	s.ledger.noteSavepoint(s.name, s)
	s.ledger.stack = append(s.ledger.stack, s)
	return nil
}

func (s *savepoint) release() error {
	s.turn.Lock()
	defer s.turn.Unlock()
	err := cmp.Or(s.turn.awaitRows(s.ctx), s.ctx.Err())
	position := slices.Index(s.ledger.stack, s)
	switch {
	case err != nil:
	case position < 0:
		err = errRolledBackPast
	case position < len(s.ledger.stack)-1: // later ones are open
	case s.inStore == nil:
		err = s.exec(release)
	default:
		err = s.inStore.Release(s.ctx)
	}
	if err == nil {
		s.ledger.stack = slices.Delete(s.ledger.stack, position, position+1)
	}
	return err
}

func (s *savepoint) rollBack(ctx context.Context) error {
	if s.inStore != nil {
		return s.inStore.Rollback(ctx)
	}
	_, err := s.tx.ExecContext(ctx, rollbackTo+s.name+"; "+release+s.name)
	return err
}

func (s *savepoint) exec(verb string) error {
	_, err := s.tx.ExecContext(s.ctx, verb+s.name)
	return cmp.Or(err, s.ctx.Err()) // glebarez' driver can skip a statement whose context ends, and report success
}

// Commit implements [gorm.TxCommitter].
func (s *savepoint) Commit() error {
	s.noticeEnding()
	if s.hasEnded.Load() {
		return sql.ErrTxDone
	}
	if err := s.release(); err != nil {
		_ = s.Rollback() // its failure is remembered
		return err
	}
	s.hasEnded.Store(true)
	s.open.Add(-1)
	return nil
}

// Rollback implements [gorm.TxCommitter].
func (s *savepoint) Rollback() error {
	s.noticeEnding()
	if s.hasEnded.Swap(true) {
		return sql.ErrTxDone
	}
	s.open.Add(-1)
	s.turn.Lock()
	defer s.turn.Unlock()
	if !slices.Contains(s.ledger.stack, s) {
		return s.undo(s.ctx, func(context.Context) error { return errRolledBackPast })
	}
	s.ledger.noteRollback(s.name)
	return s.undo(s.ctx, s.rollBack)
}

// undo runs a rollback to a savepoint. After a conflict it doesn't: only a new transaction helps then,
// and the store begins one if it finds this one aborted. The caller has locked the turn.
func (c *connection) undo(ctx context.Context, rollBack func(context.Context) error) error {
	if failure := c.failure.Load(); failure != nil {
		return *failure
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	err := c.turn.awaitRows(ctx)
	if err == nil {
		err = rollBack(ctx)
	}
	if err != nil { // GORM and most handlers ignore it
		_ = c.preventCommit(&store.UnavailableError{Reason: "not committed: a nested transaction could not be rolled back", Err: err})
	}
	return err
}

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
