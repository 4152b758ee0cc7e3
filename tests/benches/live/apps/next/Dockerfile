FROM node:26 AS build
WORKDIR /app
COPY package.json package-lock.json ./
RUN npm ci
COPY . .
# Without the mount, every image would carry 14 MB of compiler cache that differs in each build.
RUN --mount=type=cache,target=/app/.next/cache npm run build

FROM node:26-slim
ENV NODE_ENV=production
WORKDIR /app
COPY --from=build /app /app
EXPOSE 8080
CMD ["node_modules/.bin/next", "start", "--port", "8080"]
