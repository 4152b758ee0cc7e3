"""The release command, which runs once in each deployment."""

from database import query

query("create table if not exists customers (id bigserial primary key, email text not null)")
