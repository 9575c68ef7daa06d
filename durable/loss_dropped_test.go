package durable_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type (
	payer struct{ ID string }
	payee struct{ ID string }

	// stamped embeds a type with an encoder, and has one of its own.
	stamped struct {
		time.Time
		Cents int
	}
)

func (s stamped) MarshalJSON() ([]byte, error) { return json.Marshal([]any{s.Time, s.Cents}) }

// checkPayload commits a value as an effect and as a latest value, with both built-in codecs. refusal is a part of the
// expected error, or "".
func checkPayload(t *testing.T, refusal string, payload any) {
	t.Helper()
	for _, codecs := range [][]durable.Codec{nil, {durable.Types(2, map[string]Event{"text": ""})}} {
		for _, d := range []durable.Decision[string]{
			{Events: []string{"sent"}, Effects: []durable.EffectRequest{{Payload: payload}}},
			{Events: []string{"sent"}, Latest: []durable.LatestState{{Name: "level", Value: payload}}},
		} {
			m := recorder[string](codecs...)
			m.Decide = func([]string, string) (durable.Decision[string], error) { return d, nil }
			err := tell(t, durable.NewHost(memory.New(), m, creating), "1", "")
			if refusal == "" {
				assert.NoError(t, err, "%#v", payload)
			} else {
				assert.ErrorIs(t, err, countersign.ErrMalformed, "%#v", payload)
				assert.ErrorContains(t, err, refusal)
			}
		}
	}
}

func TestPayloadThatLosesAValueIsRefused(t *testing.T) {
	checkPayload(t, "opaqueMoney", opaqueMoney{5})
	checkPayload(t, "hidden", &halfPrivate{1, 2})
	checkPayload(t, "hidden", map[string]any{"all": []halfPrivate{{}, {1, 2}}})
	checkPayload(t, "hidden", struct{ *halfPrivate }{&halfPrivate{1, 2}})
	checkPayload(t, "encodedMoney", having(encodedMoney{5})) // its method needs an address
	checkPayload(t, "upper", derived{"", "not computed"})
	checkPayload(t, "same JSON name", struct {
		payer
		*payee
	}{payer{"ann"}, nil})
	checkPayload(t, "Cents", struct {
		time.Time
		Cents int
	}{time.Now(), 5})
}

func TestPayloadNeedNotBeDecodable(t *testing.T) {
	type parties struct {
		payer
		payee
	}
	for _, payload := range []any{
		halfPrivate{1, 0},
		writeOnly{5},
		new(having(encodedMoney{5})),
		derived{"ann", "ANN"},
		&generated{sizeCache: 3},
		stamped{time.Now(), 5},
		having[fmt.Stringer](time.Second),
		having[Event](Paid{5}),
		map[string]any{"id": int64(1<<53 + 1), "at": time.Now()},
		parties{},
		struct {
			parties
			ID string
		}{parties{payer{"ann"}, payee{"bob"}}, "replaces both"},
		struct {
			payer
			Alias string `json:"ID"`
		}{payer{"ann"}, ""},
		struct {
			cache int `json:"-"`
		}{5},
	} {
		checkPayload(t, "", payload)
	}
}

func TestStoredEventThatHasLostDataIsRead(t *testing.T) {
	db := memory.New()
	unchecked := recorder[with[halfPrivate]](jsonCodec(1))
	require.NoError(t, tell(t, durable.NewHost(db, unchecked, creating), "1", having(halfPrivate{1, 2})))
	host := durable.NewHost(db, recorder[with[halfPrivate]](), nil)
	require.NoError(t, tell(t, host, "2", having(halfPrivate{3, 0})))
	state, _, err := host.State(t.Context(), "o")
	require.NoError(t, err)
	assert.Equal(t, []with[halfPrivate]{{halfPrivate{1, 0}}, {halfPrivate{3, 0}}}, state)
}
