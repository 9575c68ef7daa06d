package mongo

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"sync"
	"weak"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// # What the store learns from the driver's events
//
// A session doesn't tell which transaction it runs, with which read concern, or whether a command was lost. Its
// commands do. The driver publishes each one in the caller's goroutine, once it has a connection and has encoded the
// command, and publishes the result before the call returns. Three things follow:
//
//  1. StartTransaction publishes nothing. Neither does a commit or an abort of a transaction that has sent nothing, or
//     one that gets no connection. So a transaction is known by the number of its first command, and the store may
//     learn only from its own next command that a handler has begun another one. It therefore checks after each request
//     too, and accepts a commit only if it has seen the command.
//  2. The first command of a transaction has the session in its context. A commit, an abort or a getMore need not. So
//     commands are matched by the session id that they carry, and results by their request id.
//  3. EndSession publishes nothing. So the monitor forgets a session when the garbage collector frees it.

// Monitor returns the command monitor that a client needs for [New]. [Open] installs it by itself.
//
//	client, err := driver.Connect(options.Client().ApplyURI(uri).SetMonitor(mongo.Monitor(nil)))
//
// With it, the store notices a handler that has ignored a network error or begun another transaction, and commits no
// answer without that handler's writes. The monitor sends no commands.
//
// A client has only one monitor. If you have your own, for example for tracing, pass it as next: it gets every event.
func Monitor(next *event.CommandMonitor) *event.CommandMonitor {
	var own event.CommandMonitor
	if next != nil {
		own = *next
	}
	m := newMonitor()
	return &event.CommandMonitor{
		Started:   chain(m.noteStarted, own.Started),
		Succeeded: chain(m.noteSucceeded, own.Succeeded),
		Failed:    chain(m.noteFailed, own.Failed),
	}
}

// chain returns a callback that calls first and then second, which can be nil.
func chain[Event any](first, second func(context.Context, Event)) func(context.Context, Event) {
	if second == nil {
		return first
	}
	return func(ctx context.Context, e Event) {
		first(ctx, e)
		second(ctx, e)
	}
}

var errNoMonitor = &store.UnusableError{Reason: "the client lacks the store's command monitor: " +
	"add SetMonitor(mongo.Monitor(nil)) to its options, with your own monitor in place of nil if you have one"}

// monitorKey is the context key of a **monitor, in which the client's monitor stores itself when it sees a command.
type monitorKey struct{}

// serverAbortKey marks the context of an abort that leaves the transaction running in the driver: see [abortOnServer].
type serverAbortKey struct{}

// A monitor records the transactions of a client's sessions. It is safe for concurrent use.
type monitor struct {
	mu        sync.Mutex // also guards the records
	sessions  map[weak.Pointer[mongo.Session]]*sessionRecord
	byID      map[string]*sessionRecord // the newest session with each id, because the driver reuses ids
	byRequest map[int64]*sessionRecord  // for the commands under way
}

// A sessionRecord is what the commands in a session's transactions have shown.
type sessionRecord struct {
	id      string
	last    *transactionRecord // nil before the first command
	unbound *binding           // to fill in at the next command, or nil
	losses  int                // commands that have met a network error
}

// A transactionRecord is what the commands of one transaction have shown.
type transactionRecord struct {
	number        int64
	hasSnapshot   bool
	hasSentCommit bool
	isOver        bool
}

// A binding leads to the transaction of the first command that a session has sent after the binding was made.
type binding struct {
	record *transactionRecord // nil before that command
}

func newMonitor() *monitor {
	return &monitor{
		sessions:  map[weak.Pointer[mongo.Session]]*sessionRecord{},
		byID:      map[string]*sessionRecord{},
		byRequest: map[int64]*sessionRecord{},
	}
}

func (m *monitor) noteStarted(ctx context.Context, e *event.CommandStartedEvent) {
	if found, ok := ctx.Value(monitorKey{}).(**monitor); ok {
		*found = m
	}
	if _, isInTransaction := e.Command.Lookup("autocommit").BooleanOK(); !isInTransaction {
		return
	}
	id, _ := e.Command.Lookup("lsid").DocumentOK()
	session := mongo.SessionFromContext(ctx) // before the lock, which a bodyContext takes too
	isServerAbort := ctx.Value(serverAbortKey{}) != nil

	m.mu.Lock()
	defer m.mu.Unlock()
	record := m.byID[string(id)]
	if session != nil && bytes.Equal(session.ID(), id) {
		record = m.recordOf(session)
	}
	if record == nil {
		return
	}
	m.byRequest[e.RequestID] = record
	transaction := record.noteCommand(e.Command)
	switch {
	case e.CommandName == "commitTransaction":
		transaction.hasSentCommit = true
		transaction.isOver = true
	case e.CommandName == "abortTransaction" && !isServerAbort:
		transaction.isOver = true
	}
}

// noteCommand returns the record of the command's transaction.
func (r *sessionRecord) noteCommand(command bson.Raw) *transactionRecord {
	number, _ := command.Lookup("txnNumber").Int64OK()
	if r.last == nil || r.last.number != number {
		if r.last != nil {
			r.last.isOver = true
		}
		level, _ := command.Lookup("readConcern", "level").StringValueOK()
		r.last = &transactionRecord{number: number, hasSnapshot: level == "snapshot", isOver: level == foreignLevel}
	}
	if r.unbound != nil {
		r.unbound.record = r.last
		r.unbound = nil
	}
	return r.last
}

func (m *monitor) noteSucceeded(_ context.Context, e *event.CommandSucceededEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.byRequest, e.RequestID)
}

func (m *monitor) noteFailed(_ context.Context, e *event.CommandFailedEvent) {
	labelled, ok := errors.AsType[mongo.LabeledError](e.Failure)
	isLost := ok && labelled.HasErrorLabel(labelNetwork)
	m.mu.Lock()
	defer m.mu.Unlock()
	if record := m.byRequest[e.RequestID]; record != nil && isLost {
		record.losses++
	}
	delete(m.byRequest, e.RequestID)
}

// recordOf returns the session's record, which it makes at the first call. It needs m.mu.
func (m *monitor) recordOf(session *mongo.Session) *sessionRecord {
	key := weak.Make(session)
	record := m.sessions[key]
	if record == nil {
		record = &sessionRecord{id: string(session.ID())}
		m.sessions[key] = record
		m.byID[record.id] = record
		runtime.AddCleanup(session, m.forget, key)
	}
	return record
}

func (m *monitor) forget(key weak.Pointer[mongo.Session]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if record := m.sessions[key]; m.byID[record.id] == record {
		delete(m.byID, record.id)
	}
	delete(m.sessions, key)
}

// countLosses returns how many commands in the session's transactions have met a network error.
func (m *monitor) countLosses(session *mongo.Session) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if record := m.sessions[weak.Make(session)]; record != nil {
		return record.losses
	}
	return 0
}

// hasLostConnection reports whether the session has lost a command. The driver then never reuses its id.
func (m *monitor) hasLostConnection(session *mongo.Session) bool { return m.countLosses(session) > 0 }

// lastTransaction returns the record of the session's last transaction that has sent a command, if there is one.
func (m *monitor) lastTransaction(session *mongo.Session) (_ transactionRecord, exists bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if record := m.sessions[weak.Make(session)]; record != nil && record.last != nil {
		return *record.last, true
	}
	return transactionRecord{}, false
}

// follow returns the transaction in which the session sends its next command. The last command can't tell, because its
// transaction may have ended without an event.
func (m *monitor) follow(session *mongo.Session) sessionTransaction {
	m.mu.Lock()
	defer m.mu.Unlock()
	record := m.recordOf(session)
	if record.unbound == nil {
		record.unbound = &binding{}
	}
	return sessionTransaction{session: session, monitor: m, binding: record.unbound}
}

// A sessionTransaction is one of the transactions that a session runs one after another.
type sessionTransaction struct {
	session *mongo.Session
	monitor *monitor
	binding *binding
}

// isOver reports whether a command has ended the transaction, or has shown that the session runs another one.
func (t sessionTransaction) isOver() bool {
	t.monitor.mu.Lock()
	defer t.monitor.mu.Unlock()
	return t.binding.record != nil && t.binding.record.isOver
}

// isCurrent reports whether the transaction was neither committed nor aborted, as far as is known. It only reads.
func (t sessionTransaction) isCurrent() bool { return t.session.TransactionRunning() && !t.isOver() }

// isOpen is like isCurrent, but also notices EndSession.
func (t sessionTransaction) isOpen() bool { return !hasEnded(t.session) && t.isCurrent() }
