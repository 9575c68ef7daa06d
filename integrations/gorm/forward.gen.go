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
		h, isJoined := handleIn(before)
		if !isJoined {
			p.Execute(db)
			return
		}
		db.Statement.ConnPool = &statementPool{h}
		defer func() { db.Statement.ConnPool = before }()
		query := db.Statement.SQL.String()
		executed := p.Execute(db)
		// Without the plugin, a fault is only logged. That can wait until GORM has applied the scopes.
		if _, hasPlugin := pluginOf(h.orm); !hasPlugin {
			_ = h.checkDatabase(executed.Statement, query)
		}
	}
}
