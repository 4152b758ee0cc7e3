-- What a splitter of SQL scripts can get wrong; it's all valid.
\restrict key
/* nested /* comment; */ still ' one */
BEGIN;
CREATE TABLE public."odd;name" (id int PRIMARY KEY, body text); CREATE TABLE public.audit (id int);
ALTER TABLE public."odd;name" OWNER TO "former owner";
GRANT ALL ON TABLE public.audit TO reporting;
INSERT INTO public."odd;name" VALUES (1, 'it''s;
GRANT ALL ON x TO y;
\! 100%s'), (2, E'\';\\'), (3, $a$ $$; $a$);
COPY public."odd;name" (id, body) FROM stdin;
4	COMMIT; ' größe
5	\\.
\.
CREATE FUNCTION public.sign_of(n int) RETURNS int LANGUAGE sql
BEGIN ATOMIC
  SELECT CASE WHEN n < 0 THEN -1 ELSE 1 END;
END;
CREATE RULE twice AS ON DELETE TO public."odd;name" DO (INSERT INTO public.audit VALUES (1); INSERT INTO public.audit VALUES (2));
COMMIT;
INSERT INTO public."odd;name" VALUES (6, public.sign_of(-5)::text)
