package csgorm

import (
	"context"
	"database/sql"
	"log/slog"
	"sync"
	"weak"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// A fault is something that a handler asks of GORM, and that its transaction can't give. Programs that ignore one may
// work, so it is refused only with [JoiningPool].Strict. Its value is the line in the log.
type fault string

const (
	lostIsolation fault = "csgorm: a transaction runs at a lower isolation level than it has asked for"
	otherDatabase fault = "csgorm: a statement for another database runs on the handler's database"
)

// A faultKey names a fault of one pool. Callers make a new [Database] for each message, so that can't remember it.
type faultKey struct {
	pool  weak.Pointer[sql.DB]
	fault fault
}

// loggedFaults has a [faultKey] for each line that was logged.
var loggedFaults sync.Map

// pluginOf returns the [JoiningPool] of orm, and reports whether it has one.
func pluginOf(orm *gorm.DB) (JoiningPool, bool) {
	switch plugin := orm.Plugins[JoiningPool{}.Name()].(type) {
	case JoiningPool:
		return plugin, true
	case *JoiningPool:
		return *plugin, true
	}
	return JoiningPool{}, false
}

func (h handle) isStrict() bool {
	plugin, _ := pluginOf(h.orm)
	return plugin.Strict
}

// ignores reports whether there is no need to look for a fault, because it would be neither refused nor logged.
func (h handle) ignores(f fault) bool {
	_, isLogged := loggedFaults.Load(faultKey{weak.Make(h.pool), f})
	return isLogged && !h.isStrict()
}

// report returns the refusal of a fault, or logs it once and returns nil. reason includes the remedy.
func (h handle) report(ctx context.Context, f fault, reason error) error {
	if h.isStrict() {
		return &store.StatementError{Err: reason}
	}
	if _, isLogged := loggedFaults.LoadOrStore(faultKey{weak.Make(h.pool), f}, true); !isLogged {
		slog.ErrorContext(ctx, string(f)+"; to refuse that, use JoiningPool{Strict: true}", "error", reason)
	}
	return nil
}
