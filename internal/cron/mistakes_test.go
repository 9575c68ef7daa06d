package cron

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/stretchr/testify/assert"
)

func TestMistakesAreRefusedOnlyInNewSchedules(t *testing.T) {
	for reason, texts := range map[string][]string{
		"has a step": {
			"*/90 * * * *", "*/61 * * * * *", "0 */25 * * *", "0 0 */32 * *", "0 0 1 */13 *", "0 0 * * */8",
			"0/90 * * * *", "0-59/90 * * * *", "*/90,5 * * * *", "5, */90 * * * *", "0 0 1-L/45 * *",
			"CRON_TZ=Europe/Berlin */90 * * * *", "*/90 0 30 2 *",
		},
		"never ticks": {"0 0 31 6 *", "0 0 0 31 APR,jun ?", "0 0 31 2,4 *", "0 0 L-30 2 *", "0 0 , 2 *"},
	} {
		for _, text := range texts {
			_, err := Parse(text, "")
			assert.NoError(t, err, text)
			err = CheckNew(text, "")
			assert.ErrorIs(t, err, countersign.ErrMalformed, text)
			assert.ErrorContains(t, err, reason, text)
		}
	}
	for _, text := range []string{
		"*/60 */60 */24 */31 */12 */7", "*/45 * * * *", "@every 90m", "@yearly", "0 0 31 * *", "0 0 31 6,7 *",
		"0 0 31 6 MON", "0 0 29 2 *", "0 0 L-28 2 *", "0 0 31,L 6 *",
		"0 0 30 2 *", "0 0 31 February *", "0 0 5 30,31 02 ?", "TZ=Asia/Tokyo * * 30-31 feb *",
	} {
		assert.NoError(t, CheckNew(text, ""), text)
	}
	assert.ErrorIs(t, CheckNew("", ""), countersign.ErrMalformed)
}
