package once_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"math/big"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// countWarnings lets a new handler give an answer to two messages.
func countWarnings[Answer any](t *testing.T, answer Answer) int {
	t.Helper()
	var logged strings.Builder
	ctx := port.Mark(t.Context(), func(m *port.Marks) { m.Service.Logger = slog.New(slog.NewTextHandler(&logged, nil)) })
	db := memory.New()
	defer db.Close()
	handler := rand.Text()
	for _, id := range []string{"1", "2"} {
		_, err := once.Do(ctx, db, once.Message{Handler: handler, ID: id}, func(context.Context, *memory.Tx) (Answer, error) { return answer, nil })
		require.NoError(t, err)
	}
	return strings.Count(logged.String(), handler)
}

func TestRoundedAnswerIsLoggedOnceForEachHandler(t *testing.T) {
	const wide = int64(1<<53 + 1)
	type mixed struct {
		ID     int64
		Amount *big.Int
		Rest   []any
	}
	assert.Equal(t, 1, countWarnings(t, map[string]any{"id": wide}))
	assert.Equal(t, 1, countWarnings(t, &mixed{Rest: []any{nil, json.Number("-19123456789012345678")}}))
	assert.Zero(t, countWarnings(t, mixed{ID: wide, Amount: big.NewInt(wide), Rest: []any{7}}))
	assert.Zero(t, countWarnings(t, map[string]any{"id": "9007199254740993", "mass": 1e30}))
}
