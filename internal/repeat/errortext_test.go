package repeat_test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/repeat"
)

func TestALongErrorKeepsBothEnds(t *testing.T) {
	text := "send invoice: " + strings.Repeat("€", 5000) + ": certificate has expired"
	assert.Equal(t, "send invoice: €€€€€ … €€: certificate has expired", repeat.ErrorText(text, 66))
	assert.Equal(t, "send invoice: €€", repeat.Beginning(text, 22))
	assert.Equal(t, "short\uFFFD", repeat.ErrorText("short\x00", 66))
}

func TestEveryErrorTextCanBeStored(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"a", "é", "€", "😀", "\x00", "\xff", "\x80", "\xe2\x82"}
	for range 20_000 {
		var text strings.Builder
		for range random.IntN(40) {
			text.WriteString(pieces[random.IntN(len(pieces))])
		}
		most := random.IntN(60)
		for _, cut := range []func(string, int) string{repeat.ErrorText, repeat.Beginning} {
			got := cut(text.String(), most)
			isStorable := len(got) <= most && utf8.ValidString(got) && !strings.Contains(got, "\x00")
			require.True(t, isStorable, "%q cut to %d bytes is %q", text.String(), most, got)
			require.Equal(t, got, cut(got, most))
		}
	}
}
