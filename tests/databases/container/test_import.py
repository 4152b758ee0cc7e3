"""Dumps are imported whole or not at all."""

import gzip
from pathlib import Path

import primary
from importing import URL, ImportCase, clean_up, dump, finish, import_file, operate, send, source_admin, start
from importing import HEADER, start_import, start_servers, value

SHOP = r"""
    create table customers (id int generated always as identity primary key, name text unique, best_order int);
    create table orders (id serial primary key, customer int references customers, note text) partition by range (id);
    create table "früh orders" partition of orders for values from (0) to (500);
    create table late_orders partition of orders default;
    create index on orders (customer);
    alter table customers add foreign key (best_order) references orders;
    insert into customers (name) values ('größe'), ('\.'), (e'a\n\\.\nb');
    insert into orders (customer, note) select 1 + n % 3, repeat(md5(n::text), 20) from generate_series(1, 1000) n;
    create materialized view totals as select count(*) from orders;
    select lo_from_bytea(236, 'large')"""
CONTENT = """
    select (select md5(string_agg(o::text || name, '' order by o.id)) from orders o join customers c on c.id = customer),
        (table totals), lo_get(236)::text, (select last_value from orders_id_seq),
        (select count(*) from pg_constraint where convalidated), (select count(*) from pg_index where indisvalid)"""


def setUpModule():
    start_servers()


class Import(ImportCase):
    def test_each_format_arrives_whole_in_an_empty_and_in_a_used_database(self):
        self.source.execute(SHOP)
        expected = value(CONTENT, self.source)
        dumps = {option: dump(option) for option in ("-Fc", "-Ft", "--inserts", "--encoding=LATIN1")}
        dumps["gzip"] = gzip.compress(dump("--create", "--clean", "--quote-all-identifiers").decode().encode("utf-16"))
        for name, content in dumps.items():
            for is_used in (False, True):
                with self.subTest(name, is_used=is_used):
                    self.setUp()
                    primary.connect().execute("create table kept as select 1" if is_used else "select")
                    self.succeeds(import_file(content), "one transaction" if is_used else "Building indexes")
                    self.assertEqual(value(CONTENT), expected)
                    self.assertEqual(
                        value("select reltuples, to_regclass('kept') is not null from pg_class where relname = 'orders'"),
                        (1000, is_used),
                    )

    def test_a_copy_from_a_url_keeps_the_settings_and_privileges_of_the_target(self):
        self.source.execute(f"{SHOP}; alter database shop set timezone = 'Asia/Tokyo'")
        connected = primary.connect()
        connected.execute("""alter database app set search_path = public, "A b"; revoke temporary on database app from public""")
        properties = "select current_setting('search_path'), array(select unnest(datacl)::text order by 1), datlocale from pg_database where datname = 'app'"
        expected = value(properties)
        self.succeeds(operate("import-url", url=URL, check=True), "no obstacle")
        self.assert_unchanged()
        self.succeeds(operate("import-url", url=URL), "Building indexes", "settings TimeZone")
        self.assertEqual((value(CONTENT), value(properties)), (value(CONTENT, self.source), expected))
        self.fails(import_file(dump()), "already exists", "--clean --if-exists")

    def test_a_dump_drops_tables_only_with_replace(self):
        self.source.execute("create table orders as select 1 as id")
        primary.connect().execute("create function answer() returns int return 236")
        self.succeeds(import_file(dump(), replace=False))
        primary.connect().execute("update orders set id = 236")
        cleaning = dump("--clean", "--if-exists")
        for refused in (import_file(cleaning, replace=False), operate("import-url", url=URL, replace=False)):
            self.fails(refused, "nothing was imported", "public.orders", "--replace")
        self.assertEqual(value("table orders"), 236)
        self.succeeds(import_file(cleaning, replace=True))
        self.assertEqual(value("table orders"), 1)

    def test_a_url_names_no_socket_or_file(self):
        for parameter in ("host=/run/database", "host=@x", "host=", "host=127.0.0.1,/run/database", "dbname=host%3D/run/database"):
            self.fails(operate("import-url", url=f"{URL}?{parameter}"), "unsupported")
        for parameter in ("passfile", "service", "sslkey", "sslrootcert"):
            self.fails(operate("import-url", url=f"{URL}?{parameter}=/tmp/file"), "URL", parameter)
        self.fails(operate("import-url", url="postgres:///postgres"), "no host")
        self.fails(operate("import-url", url="postgres://postgres@127.0.0.1/postgres"), "no password")
        self.fails(operate("import-url", url=URL.replace("@", "%zz@")), "malformed")

    def test_an_awkward_script_is_imported(self):
        self.succeeds(import_file(Path("../awkward.sql").read_bytes()))
        rows = value("""select string_agg(body, '|' order by id) from "odd;name" """)
        self.assertEqual(rows, "it's;\nGRANT ALL ON x TO y;\n\\! 100%s|';\\| $$; |COMMIT; ' größe|\\.|-1")

    def test_an_edited_dump_keeps_its_order_and_its_transaction(self):
        tables = b"create table public.a (n int primary key); create table public.b (n int references public.a initially deferred);"
        rows = b"copy public.b from stdin;\n1\n\\.\ninsert into public.b values (1);\ncopy public.a from stdin;\n1\n\\.\n"
        self.succeeds(import_file(HEADER + tables + rows))
        self.succeeds(
            import_file(HEADER + b"insert into public.a values (2); do $$begin assert (select count(*) = 2 from public.a); end$$")
        )

    def test_a_table_may_be_filled_by_several_statements(self):
        self.succeeds(
            import_file(HEADER + b"create table public.a (n int);\n" + b"copy public.a from stdin;\n1\n\\.\n" * 20, jobs=8)
        )
        self.assertEqual(value("select count(*) from a"), 20)

    def test_a_late_failure_changes_nothing(self):
        self.source.execute(f"{SHOP}; create policy own on customers to web using (true)")
        self.fails(import_file(dump().replace(b"\n7\t2\t", b"\n7\t9\t")), "nothing was imported", "(customer)=(9)")
        self.fails(import_file(dump("-Fc")[:-200]), "nothing was imported")
        self.fails(import_file(dump()[:-200]), "cut off")
        self.fails(
            import_file(b"create table a (); commit;\nselect 1 / 0;\ncreate table b (n nothing)"), "2 obstacles", "line 2", "line 3"
        )
        self.assert_unchanged()
        primary.connect().execute("create table kept (id serial)")
        self.before = self.inventory()
        self.fails(import_file(dump("-Fc")[:-2000]), "nothing was imported", "end of file")
        self.fails(import_file(b"select pg_catalog.setval('public.kept_id_seq', 7); select 1 / 0; select setval('kept_id_seq', 9)"))
        self.assertEqual(value("select nextval('kept_id_seq')"), 1)
        self.assert_unchanged()

    def start_slow_import(self, form):
        """Starts an import, and returns once two tables are being filled. Their sessions wait until the role
        `go` exists.
        """
        self.source.execute("""
            create function slow() returns bool language plpgsql as $$begin
                while user = 'app' and not exists (select from pg_roles where rolname = 'go') loop perform pg_sleep(0.2); end loop;
                return true; end$$;
            create table a (n int check (slow())); create table b (like a including all); create policy own on a to web using (true);
            insert into a values (1); insert into b values (1)""")
        process = start_import(dump(form))
        primary.wait_until(
            "a parallel load", lambda: value("select count(*) from pg_stat_progress_copy where bytes_processed > 0") == 2
        )
        return process

    def test_an_interrupted_import_changes_nothing(self):
        process = self.start_slow_import("-Fc")
        primary.wait_until("progress", lambda: b"the database has" in process.stdout.readline())
        process.stdin.close()
        self.fails(finish(process), "disconnected")
        clean_up()
        self.assert_unchanged()

    def test_a_table_that_is_created_meanwhile_is_not_lost(self):
        process = self.start_slow_import("-Fp")
        clean_up()
        primary.connect().execute("create table meanwhile as select 1; create role go")
        self.fails(finish(process), "not empty")
        self.assertEqual(value("drop role go; table meanwhile"), 1)

    def test_an_archive_is_refused_before_its_rows_are_uploaded(self):
        source_admin().execute("create extension dblink; create table big as select md5(n::text) from generate_series(1, 100000) n")
        content, process = dump("-Fc", "--compress=0"), start("import-file")
        send(process, content[: 1 << 20])
        self.fails(finish(process), "--skip dblink")
        self.succeeds(import_file(content, skip=["dblink"]))
        self.assertEqual(value("select count(*) from big"), 100000)
