package csgorm

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/callstack"
	"gorm.io/gorm"
)

// callbackName is that of our callbacks in GORM.
const callbackName = "countersign:transaction"

// session returns a copy of orm that works on the connection.
//
// Each statement must get its [statementPool] before any callback runs. A scope can't see to that, because
// sessions with NewDB drop it. To add a callback to orm would race with its other users. So the copy has
// callbacks of its own, which all its sessions inherit, and which call those of orm.
func (c *connection) session(ctx context.Context, orm *gorm.DB) (*gorm.DB, error) {
	db := orm.WithContext(ctx) // it has its own Config and Statement
	if err := dropCallbacks(db.Config); err != nil {
		return nil, err
	}
	own, theirs := db.Callback(), orm.Callback()
	err := errors.Join(
		own.Create().Register(callbackName, forwardTo(theirs.Create())),
		own.Query().Register(callbackName, forwardTo(theirs.Query())),
		own.Update().Register(callbackName, forwardTo(theirs.Update())),
		own.Delete().Register(callbackName, forwardTo(theirs.Delete())),
		own.Row().Register(callbackName, forwardTo(theirs.Row())),
		own.Raw().Register(callbackName, forwardTo(theirs.Raw())),
	)
	db.Statement.ConnPool = c.root
	db.ConnPool = c.root                // GORM goes back to this one after each write
	db.DisableNestedTransaction = false // a hook's Transaction may be a nested one only because of ours
	db.Dialector = &watchingDialector{Dialector: orm.Dialector, conn: c, translates: orm.TranslateError}
	db.TranslateError = true
	return db, err
}

// dropCallbacks gives a configuration an empty set of callbacks, and changes nothing else. Only Open can do so.
func dropCallbacks(config *gorm.Config) error {
	before := *config
	// With these, Open would connect, initialise the plugins again, and replace the shared prepared statements.
	config.Dialector = nil
	config.Plugins = nil
	config.PrepareStmt = false
	config.DisableAutomaticPing = true
	_, err := gorm.Open(nil, config)
	config.Dialector = before.Dialector
	config.Plugins = before.Plugins
	config.PrepareStmt = before.PrepareStmt
	config.DisableAutomaticPing = before.DisableAutomaticPing
	return err
}

// A watchingDialector notices Commit and Rollback on an [outermost] pool. GORM only reports an error for those,
// which handlers ignore. One that has called Rollback must not be committed.
type watchingDialector struct {
	gorm.Dialector
	conn       *connection
	translates bool // the user has set TranslateError
}

// Translate implements [gorm.ErrorTranslator]. GORM passes each error to it.
func (d *watchingDialector) Translate(err error) error {
	if errors.Is(err, gorm.ErrInvalidTransaction) && (callstack.Has((*gorm.DB).Rollback) || callstack.Has((*gorm.DB).Commit)) {
		return d.conn.refuseEnding()
	}
	if translator, ok := d.Dialector.(gorm.ErrorTranslator); ok && d.translates {
		return translator.Translate(err)
	}
	return err
}

// SavePoint implements [gorm.SavePointerDialectorInterface].
func (d *watchingDialector) SavePoint(tx *gorm.DB, name string) error {
	if inner, ok := d.Dialector.(gorm.SavePointerDialectorInterface); ok {
		return inner.SavePoint(tx, name)
	}
	return gorm.ErrUnsupportedDriver
}

// RollbackTo implements [gorm.SavePointerDialectorInterface].
func (d *watchingDialector) RollbackTo(tx *gorm.DB, name string) error {
	if inner, ok := d.Dialector.(gorm.SavePointerDialectorInterface); ok {
		return inner.RollbackTo(tx, name)
	}
	return gorm.ErrUnsupportedDriver
}
