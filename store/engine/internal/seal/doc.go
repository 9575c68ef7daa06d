// Package seal owns the encryption of personal data, the key store in a database, and the binding of a database to its key store.
//
//   - Each subject has its own key. Destroying it erases the data.
//   - A missing key means "erased" only in the key store that the database is bound to. With another one, reads and writes fail.
//   - Encryption always asks the key store. Only decryption uses remembered keys.
package seal
