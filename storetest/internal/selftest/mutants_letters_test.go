package selftest

import (
	"context"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
)

const (
	inLetterBytes   = "evidence/dead_letters_come_back_byte_by_byte"
	inLetterErasure = "evidence/dead_letters_are_erased_and_expire"
	inProvisional   = "evidence/provisional_letters_end_with_their_failure"
	inFailures      = "evidence/failed_attempts_count_until_the_answer"
	inMarks         = "evidence/marked_letter_has_one_taker"
	inHandledLater  = "evidence/letter_that_was_handled_later_is_no_problem"
)

// brokenLetters has the faults whose fields are set.
type brokenLetters struct {
	deadletter.Store
	dropsHeaders, keepsForGood, erasesNothing, forgetsFailures  bool
	ignoresLeases, ignoresAnswers, dropsErrors, forgetsRefusals bool
	ignoresGates                                                bool
}

// A brokenPort hands out broken letters.
type brokenPort struct {
	inspect.Port
	letters brokenLetters
}

func (p brokenPort) Letters() deadletter.Store {
	p.letters.Store = p.Port.Letters()
	return p.letters
}

// asFault returns a fault that hands out the broken store instead of the sound one.
func (l brokenLetters) asFault() fault {
	return fault{carrier: func(b *broken) port.Carrier {
		return port.Carry[*broken](brokenPort{port.Of(b.Backend).(inspect.Port), l})
	}}
}

func (l brokenLetters) KeepLetter(ctx context.Context, letter deadletter.Letter) (string, error) {
	if l.dropsHeaders {
		letter.Content.Headers = nil
	}
	if l.dropsErrors {
		letter.Content.ErrorText = ""
	}
	if l.keepsForGood {
		letter.Provisional = false
	}
	return l.Store.KeepLetter(ctx, letter)
}

func (l brokenLetters) EraseDelivery(ctx context.Context, key string, by deadletter.Operator) (bool, error) {
	if l.erasesNothing {
		return true, nil
	}
	return l.Store.EraseDelivery(ctx, key, by)
}

func (l brokenLetters) CountFailure(ctx context.Context, m deadletter.Message, reason string) (int, error) {
	if l.forgetsFailures {
		return 1, nil
	}
	return l.Store.CountFailure(ctx, m, reason)
}

func (l brokenLetters) TakeMark(ctx context.Context, taker deadletter.Taker) (deadletter.Review, bool, error) {
	if l.ignoresLeases {
		taker.ID = "anybody"
	}
	taker.IsGate = taker.IsGate && !l.ignoresGates
	return l.Store.TakeMark(ctx, taker)
}

func (l brokenLetters) ReviewLetters(ctx context.Context, keys []string) (map[string]deadletter.Reviews, error) {
	byKey, err := l.Store.ReviewLetters(ctx, keys)
	for _, reviews := range byKey {
		for n := range reviews {
			if l.ignoresAnswers {
				reviews[n] = deadletter.Review{Head: reviews[n].Head}
			}
		}
	}
	return byKey, err
}

func (l brokenLetters) ListLatestRefusals(ctx context.Context, p deadletter.Page) ([]deadletter.LatestRefusal, string, error) {
	if l.forgetsRefusals {
		return nil, "", nil
	}
	return l.Store.ListLatestRefusals(ctx, p)
}

var letterMutants = []mutant{
	{"forgets when a letter was published", "evidence/letters_of_an_order_key_are_replayed_oldest_first", losesColumn("dead_letters", "published_at")},
	{"forgets a consumer's latest refusal", "evidence/latest_refusal_is_kept_for_a_day", brokenLetters{forgetsRefusals: true}.asFault()},
	{"drops the error of a dead letter", "evidence/dead_letter_has_its_latest_error", brokenLetters{dropsErrors: true}.asFault()},
	{"a dead letter has no headers", inLetterBytes, brokenLetters{dropsHeaders: true}.asFault()},
	{"no dead letter is provisional", inProvisional, brokenLetters{keepsForGood: true}.asFault()},
	{"erases no dead letters", inLetterErasure, brokenLetters{erasesNothing: true}.asFault()},
	{"counts no failed attempts", inFailures, brokenLetters{forgetsFailures: true}.asFault()},
	{"gives a mark to several consumers", inMarks, brokenLetters{ignoresLeases: true}.asFault()},
	{"gives no mark to a gate", "evidence/letter_of_a_gate_stays_until_its_replay", brokenLetters{ignoresGates: true}.asFault()},
	{"a dead letter stays one after its answer", inHandledLater, brokenLetters{ignoresAnswers: true}.asFault()},
}
