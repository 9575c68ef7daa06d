package durable_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
)

// BenchmarkDefaultCodec shows what the checks of the default codec cost, compared with a codec that has none.
func BenchmarkDefaultCodec(b *testing.B) {
	type line struct {
		Item  string
		Cents int
	}
	type placed struct {
		At     time.Time
		Coupon string `json:",omitempty"`
		Lines  []line
	}
	order := placed{At: time.Now()}
	for i := range 20 {
		order.Lines = append(order.Lines, line{"book", i + 1})
	}
	unchecked := jsonCodec(1)
	unchecked.Decode = func(data []byte, into any) error { // json.Unmarshal itself would be checked for renamed fields
		err := json.Unmarshal(data, into)
		return err
	}
	for name, codecs := range map[string][]durable.Codec{"default": nil, "unchecked": {unchecked}} {
		m := recorder[placed](codecs...)
		m.Decide = func(_ []placed, e placed) (durable.Decision[placed], error) {
			return durable.Decision[placed]{Events: []placed{e}, Effects: []durable.EffectRequest{{Payload: e}}}, nil
		}
		benchmarkCommand(b, "command/"+name, m, order)
		b.Run("decode/"+name, func(b *testing.B) {
			stored := durable.Record{Payload: v1(dump(order))}
			b.ReportAllocs()
			for b.Loop() {
				if _, err := m.Decode("o", stored); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
