# Run "sqlc generate" in this folder.
version: "2"
sql:
  - engine: postgresql
    schema: schema.sql
    queries: query.sql
    gen:
      go: {package: sqlcsql, out: sqlcsql, omit_unused_structs: true}
  - engine: postgresql
    schema: schema.sql
    queries: query.sql
    gen:
      go: {package: sqlcpgx, out: sqlcpgx, omit_unused_structs: true, sql_package: pgx/v5}
