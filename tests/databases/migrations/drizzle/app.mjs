import { createServer } from "node:http";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { users } from "./schema.mjs";

const databases = [process.env.DATABASE_URL_DIRECT, process.env.DATABASE_URL].map((url) => drizzle(url));
for (const db of databases) db.$client.on("error", console.error);

async function visit(number) {
  const db = databases[number % 2];
  const [{ id }] = await db.insert(users).values({ number, name: "Ada", visits: 0 }).returning();
  const [user] = await db.select().from(users).where(eq(users.id, id)).limit(1);
  await db.update(users).set({ visits: user.visits + 1 }).where(eq(users.id, id));
}

createServer((request, response) => {
  if (!request.url.startsWith("/rows/")) return response.end();
  visit(Number(request.url.split("/")[2])).then(
    () => response.writeHead(201).end(),
    (error) => response.writeHead(500).end(String(error.cause)),
  );
}).listen(process.env.PORT);
