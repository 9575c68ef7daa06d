package inspect

// A TokenKind says what a token can be, by its form.
type TokenKind int

// The kinds of tokens.
const (
	OtherToken    TokenKind = iota // evidence, or the id of an outbox message
	GlobalID                       // of a job
	ProviderKey                    // of a step, a call or a delivery
	PublicationID                  // of an effect
)

// FindToken is the request of the searches by a token, such as [Reader.FindJobByToken].
type FindToken struct {
	Token   string
	Kind    TokenKind
	Results bool // the result of a call, which is a payload, counts as its evidence

	// How many records of each state are looked at.
	Unfinished, Finished int
}
