package csgorm

import (
	"context"
	"errors"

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
		own.Create().Register(callbackName, c.forwardTo(theirs.Create())),
		own.Query().Register(callbackName, c.forwardTo(theirs.Query())),
		own.Update().Register(callbackName, c.forwardTo(theirs.Update())),
		own.Delete().Register(callbackName, c.forwardTo(theirs.Delete())),
		own.Row().Register(callbackName, c.forwardTo(theirs.Row())),
		own.Raw().Register(callbackName, c.forwardTo(theirs.Raw())),
	)
	db.Statement.ConnPool = c.root
	db.ConnPool = c.root                // GORM goes back to this one after each write
	db.DisableNestedTransaction = false // a hook's Transaction may be a nested one only because of ours
	db.Statement.Result = c.witness.Result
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
