package csgorm

// This file is written by hand. GORM's log names the line that has made a statement, and skips files whose
// name ends as this one's does. Otherwise it would name forwardTo for every statement.

import "gorm.io/gorm"

// A processor has GORM's callbacks for one kind of statement.
type processor interface{ Execute(*gorm.DB) *gorm.DB }

// forwardTo returns a callback that runs those of p, with a [statementPool].
func (c *connection) forwardTo(p processor) func(*gorm.DB) {
	return func(db *gorm.DB) {
		c.noticeEnding()
		if db.Error != nil { // Execute would report a wrong model twice
			return
		}
		defer c.suspendWitness(db.Statement)()
		before := db.Statement.ConnPool
		if h, ok := handleIn(before); ok {
			db.Statement.ConnPool = newStatementPool(h, db)
			defer func() { db.Statement.ConnPool = before }()
			if !hasPlugin(h.orm) { // the plugin does that in its first callback
				h.refuseOtherDatabase(db)
			}
		}
		if db.Error == nil {
			p.Execute(db)
		}
	}
}
