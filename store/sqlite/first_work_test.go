package sqlite_test

import (
	"bytes"
	"log"
	"log/slog"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The first job makes the store's id, in the caller's transaction. The test replaces the default logger, so it must not
// be parallel.
func TestFirstWorkInCallersTransactionLogsNothing(t *testing.T) {
	var logged bytes.Buffer
	defer log.SetFlags(log.Flags())
	defer log.SetOutput(log.Writer())
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))
	s, err := sqlite.Open(t.Context(), migratedFile(t), nil)
	require.NoError(t, err)
	defer s.Close()

	tx, err := s.DB().BeginTx(t.Context(), nil)
	require.NoError(t, err)
	joined := s.Tx(tx)
	recorded, err := occurrence.Define[string]("mail", occurrence.JobOptions{}).Record(t.Context(), joined, "ann", nil)
	require.NoError(t, err)
	require.NoError(t, tx.Commit())
	joined.Committed()

	assert.True(t, recorded.AckSafe())
	assert.Empty(t, logged.String())
}
