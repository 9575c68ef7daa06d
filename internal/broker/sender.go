package broker

import "iter"

// A message that comes back from the dead letters must get the key that it had, in every consumer of its topic.
//
// Sources publish such letters only for the dead-letter policy of their queue. Older releases did so on every broker.
//
// A dead letter has the key of the consumer that rejected it in [HeaderID]. If that key came from SourceOptions.Key,
// it has replaced the sender's id, so the letter also has that id in [HeaderSenderID]. When the letter returns:
//
//   - A source with a Key function follows [KeyOfLetter].
//   - A source without one takes the sender's id, but only where the message was first published. Anywhere else it is
//     a reader of dead letters, and needs the rejecting consumer's key. The sources of SQS, Pub/Sub and Watermill
//     don't know where a letter came from, so they always take HeaderID.

// HeaderSenderID is the id that the sender gave the message of a dead letter, if that id was not the message's key.
const HeaderSenderID = "Countersign-Sender-Id"

// ReadSenderID returns the value of [HeaderSenderID], or "".
func ReadSenderID(headers iter.Seq2[string, string]) string {
	var id string
	for name, value := range headers {
		readHeader(&id, HeaderSenderID, name, value)
	}
	return id
}

// KeyOfLetter returns the key that a source's Key function gives a dead letter. asSent is a copy of the letter with
// the sender's id restored, and letterKey is the letter's [HeaderID].
//
// If the function finds letterKey in the copy, it is the one that made that key, and the letter keeps it. Otherwise
// the function gets the unchanged letter. So an operator's new key wins, and so does a function that reads a dead
// letter's own headers.
func KeyOfLetter[M any](key func(M) string, letter, asSent M, letterKey string) string {
	if letterKey != "" && key(asSent) == letterKey {
		return letterKey
	}
	return key(letter)
}
