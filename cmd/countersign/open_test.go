package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/command"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An interruptingWriter is an operator who presses Ctrl-C after the first line.
type interruptingWriter struct {
	strings.Builder
	interrupt func()
}

func (w *interruptingWriter) Write(text []byte) (int, error) {
	defer w.interrupt()
	return w.Builder.Write(text)
}

func TestSilentServerIsNoted(t *testing.T) {
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	// MongoDB's client can't end a handshake that has only just begun, and waits for its timeout.
	for _, name := range []string{"mongodb://%s/shop?connectTimeoutMS=100", "postgres://%s/shop"} {
		ctx, interrupt := context.WithTimeout(t.Context(), time.Minute)
		errs := &interruptingWriter{interrupt: interrupt}
		code := command.Run(ctx, newProgram(time.Millisecond), []string{"status", fmt.Sprintf(name, silent.Addr())}, nil, io.Discard, errs)
		interrupt()
		assert.Equal(t, exitError, code, name)
		assert.Contains(t, errs.String(), "has not answered yet", name)
	}
}

// The commands are the same for all backends, so most other tests run only on SQLite.
func TestCommandsOpenEachKindOfDatabase(t *testing.T) {
	kinds := map[string]func(*testing.T) *shell{"sqlite": newShell, "postgres": newPostgresShell, "mongo": newMongoShell}
	for kind, start := range kinds {
		t.Run(kind, func(t *testing.T) {
			s := start(t)
			job := s.recordMarked(s.Context(), occurrence.Record{Trigger: "invoice", IdempotencyID: customer})
			s.fail(s.claim(job.Scope, "invoice"))
			assert.Contains(s, s.run(exitFound, "status"), "invoice")
			assert.Contains(s, s.run(0, "list invoice"), job.ID)
			assert.Contains(s, s.run(0, "retry -reason r invoice"), "1 done")
			s.complete(job)
			require.NotEmpty(s, s.markedTables())
			s.run(0, "erase -reason asked job/"+job.ID)
			assert.Empty(s, s.markedTables())
			s.run(0, "verify")

			other := &shell{T: t, tables: s.tables + "x_"}
			assert.Contains(s, other.run(exitError, "status"), "check its name, and -tables")
		})
	}
}
