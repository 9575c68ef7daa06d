// Package commandhook lets cmd/countersign give package ops/command what only the built-in backends have. So that package needs
// neither public names for it, nor the drivers of those backends.
package commandhook

import (
	"context"
	"io"
	"time"
)

// Patience is how long opening a database can take before the operator is told. MongoDB's client waits for one for 30 seconds.
const Patience = 2 * time.Second

// A Hook replaces what the command does for a backend that it knows nothing about.
type Hook struct {
	Names   Names
	Migrate func(ctx context.Context, m Migration) error
}

// Names know how the databases of a program are named.
type Names interface {
	// IsDatabase reports whether an argument can only be the database.
	IsDatabase(arg string) bool

	// HasPassword reports whether a text, such as the value of a flag, is a connection string with a password. database is the one
	// that the command works on.
	HasPassword(text, database string) bool

	// Normalise returns a name as the backend reads it.
	Normalise(name string) (string, error)

	// Check refuses a name that must not be opened. The error continues a sentence that begins with "the connection string".
	Check(name string) error

	// Path returns the file that a name means. It returns "" if the name can have a password, and so must not be printed.
	Path(name string) string

	// Hide returns the text of an error without the password of a name.
	Hide(text, name string) string

	// Patience returns how long opening can take before the operator is told, or 0 for any time.
	Patience(name string) time.Duration
}

// A Migration is one run of migrate.
type Migration struct {
	Database, Tables string
	DryRun, Shard    bool
	Backfill         bool // run it again

	Open   func(ctx context.Context) (io.Closer, error) // opens the store for reading
	Create func(ctx context.Context) (io.Closer, error) // creates or updates its tables

	Print   func(sentence string, r Result) error // prints the sentence, or with -json the result
	Note    func(text string)                     // prints a remark that is not part of the output
	Misused func(why string) error                // returns the error for a command that can't be understood
}

// A Result is the JSON of a command that has little to say.
type Result struct {
	Result string `json:"result"`
	DryRun bool   `json:"dry_run,omitzero"`
	SQL    string `json:"sql,omitzero"`
}

// A Slot gives the type that embeds it a place for a hook, and no exported field or method.
type Slot struct{ attached *Hook }

func (s *Slot) slot() *Slot { return s }

// A Holder points to a struct that embeds a [Slot].
type Holder interface{ slot() *Slot }

// Attach gives a program its hook.
func Attach(program Holder, h *Hook) { program.slot().attached = h }

// Of returns the hook of a program, or nil.
func Of(program Holder) *Hook { return program.slot().attached }
