// Command countersign is for operators: it says what is stuck in the store of an application, and why, and acts.
//
//	export COUNTERSIGN_DATABASE=shop.db    # or the URL of a Postgres or MongoDB database; DATABASE_URL will do
//	countersign status                     # what waits, and what needs attention
//	countersign list                       # jobs, effects, partitions and deliveries that are stuck
//	countersign find order-42              # the records that have an id of yours
//	countersign show RECORD                # the timeline of one of them, and what you can do
//	countersign retry -reason "the mail server is back" RECORD
//	countersign console                    # all of that in a browser
//
// Run countersign -h for all commands, and countersign COMMAND -h for one of them. The guide is docs/run/operating.md.
//
// The exit code is 0 if all is well, 1 if status or verify has found a problem or something was refused, and 2 after an error.
package main

import (
	"time"

	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/ops/command"
)

func main() { command.Main(newProgram(commandhook.Patience)) }

// newProgram returns the command for the built-in backends. patience is how long a server can take before the operator is told.
func newProgram(patience time.Duration) command.Program {
	p := command.Program{
		Name:         "countersign",
		Open:         open,
		DatabaseHelp: "a SQLite file, or the connection string of a Postgres or MongoDB database",
		TablesHelp:   "the `name` of the schema of the tables on Postgres, or the prefix of their names elsewhere",
	}
	commandhook.Attach(&p, &commandhook.Hook{Names: names{patience}, Migrate: migrate})
	return p
}
